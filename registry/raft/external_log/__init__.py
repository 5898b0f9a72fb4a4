"""Consensus on a log engine, such as PostgreSQL or etcd, instead of by votes.

The engine chooses the leader and orders the entries. Each server still copies the entries into its
own store and applies them there. `core` has the rules, `calls` talks to the engine, and `records`
encodes the entries. Start at `DESIGN.md`. A cluster on Raft never imports this package.
"""
