"""The tools with which a feature converts its records in a Consul snapshot (1.4 and later).

It declares a `ConsulRecords` in a module of the schema. The feature `from_consul` calls them.

A record is taken, skipped or refused. One refused record refuses the whole snapshot. What gives or
limits rights is never skipped, and neither is any of its fields.

    importer     what the function that converts a record works with; start here
    fields       reads the fields of a record into our types
    stream       splits a file into records
    exporter     the reverse: what the function that writes records for Consul works with
    versions     the fields that each version of Consul lacks
"""
