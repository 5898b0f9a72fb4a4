"""Runs the consensus core: connects it to the clock, the disk, the network and the state.

`driver` is the interface that the server uses. `loop` executes each `Ready` of the core in the
order that `registry.raft.ready` documents.
"""
