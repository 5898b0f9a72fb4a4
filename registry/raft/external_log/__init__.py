"""The core of consensus on a log engine, such as PostgreSQL or etcd, instead of by votes.

The engine chooses the leader, orders the entries and holds the snapshot. Each server copies the
entries into its own store and applies them there. Start at `DESIGN.md`.

`core`, `holder` and `relay` have the rules of a server, of a leader, and of a follower without the
engine. Like the core of Raft they do no input or output: `registry.raft.shell.engine` calls the
engine for them.
"""
