"""Consensus through a *log engine*: a database such as PostgreSQL or etcd that keeps the log.

The engine chooses the leader, orders the entries and holds the snapshot. Each server copies the
entries into its own store and applies them there. Start at `DESIGN.md`.

`core` has the rules of every server, `holder` those of the leader, and `relay` those of a follower
that cannot reach the engine. Like the Raft core they do no I/O: `registry.raft.shell.engine` calls
the engine for them.
"""
