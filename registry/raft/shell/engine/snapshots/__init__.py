"""Keeps a snapshot of the state in the engine, so that servers can start without any local data.

`items` has the format. The leader stores snapshots in `compaction`, and other servers read them in
`loader`.
"""
