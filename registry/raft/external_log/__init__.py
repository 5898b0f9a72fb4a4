"""Consensus on a log engine, such as PostgreSQL or etcd, instead of by votes.

The engine chooses the leader, orders the entries and holds the snapshot. Each server copies the
entries into its own store and applies them there. Start at `DESIGN.md`.

    core, holder, relay   the rules of a server, of a leader, and of a follower without the engine
    calls                 makes the calls for the core, and runs the four packages below
    connection, records   one log of an engine, and the bytes of an entry
    migration             prepares a new log
    snapshots/            stores and loads the snapshot, and trims the log
    history/              recovers entries that the engine has lost
    liveness/             finds out whether a server is dead or cut off
    ownership/            names, copies of data directories, and takeovers
"""
