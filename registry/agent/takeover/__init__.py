"""Takes over the data directory of a Consul client agent, and changes none of Consul's files.

    directory  decides what is taken, and writes it into our own directory or only previews it
    reading    reads Consul's directory, and notes what cannot be taken
    formats    reads Consul's files of services, checks and states

Start at `directory.take_over`. `registry.config.data_dir` says where our own directory is.
"""
