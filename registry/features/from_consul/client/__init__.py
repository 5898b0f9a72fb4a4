"""Imports the data directory of a Consul agent, and changes none of Consul's files.

    directory  decides what is imported, and writes it into our own directory or only previews it
    reading    reads Consul's directory, and notes what cannot be imported
    formats    reads Consul's files of services, checks and states
    process    finds a Consul that still runs in the directory

Start at `directory.import_directory`. `registry.config.data_dir` says where our own directory is.
"""
