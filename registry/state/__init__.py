"""The replicated state: the keys, sessions, catalog and tokens of which every server has a copy.

The copies must stay equal. So only *commands* from the Raft log change the state, and they use no
clock, random numbers or sockets. *Queries* read the state. A command also *touches topics*, which
name the things that it changed, and blocking reads wait for those topics.

A *family* is one kind of data with its records, commands and queries, such as `kv`, `sessions` or
`catalog`. Start at `machine.StateMachine.apply`; DESIGN.md gives the reasons.
"""
