"""The replicated state: commands change it, queries read it, topics announce changes.

It is a core without clock, random numbers or sockets: the same committed entries give the same
bytes in the store of every server, also after a restart. Start at `machine.StateMachine.apply`;
DESIGN.md gives the reasons.

Each family (`kv`, `sessions`, `locks`, `txn`, …) defines its records, commands and queries in one
module; the catalog has a package, `catalog`. All build on `base`, `tables` and `topics`.
"""
