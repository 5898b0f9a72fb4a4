"""Converts the `state.bin` of a Consul snapshot (1.4 and later) into a dump of our own.

Each record is written by the functions of our own commands, into a temporary store on disk. So the
result has all derived rows, memory is bounded, and the rest is an ordinary restore. Records keep
their ids and indexes.

A record is taken, skipped or refused. One refused record refuses the whole snapshot. What gives or
limits rights is never skipped, and neither is any of its fields.

    conversion   `convert_state`; start here
    stream       splits the file into records
    fields       reads the fields of a record into our types
    importer     what the function that converts a record works with
    core         these functions for keys, sessions, the catalog and autopilot
    scratch      the temporary store

A feature adds types with a `ConsulRecords` in a module of the schema, as `core` does.
"""
