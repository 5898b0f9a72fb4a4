"""Converts records between our state and a snapshot of Consul (1.4 and later).

Each feature converts its own records. It declares its converters as a `ConsulRecords` in one of its
state modules, and the feature `from_consul` calls them.

A record is imported, skipped or refused, and one refused record fails the whole snapshot. Records
and fields that grant or limit permissions are never skipped.

    importer     converts records of Consul into our state; start here
    fields       reads the fields of a record into our types
    stream       splits a file into records
    exporter     writes our state as records of Consul
    versions     the fields that each version of Consul lacks
"""
