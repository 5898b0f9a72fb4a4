"""Converts the `state.bin` of a Consul snapshot (1.4 and later) into a dump of our own.

Each record is written by the functions of our own commands, into a temporary store on disk. So the
result has all derived rows, memory is bounded, and the rest is an ordinary restore. Records keep
their ids and indexes.

    dump            makes the dump for a restore; start here
    conversion      passes each record to the `ConsulRecords` of the schema
    consul_records  those for keys, sessions, the catalog and autopilot
    scratch         the temporary store

The export to Consul loads a dump into such a store, and writes Consul's records from there.

    export          writes `state.bin` and the archive; start here
    tables          what becomes of each table
    consul_export   the reverse of `consul_records`
    endpoints       `/v1/snapshot/consul`

`registry.state.backup.consul` has the tools with which features convert their own records.
"""
