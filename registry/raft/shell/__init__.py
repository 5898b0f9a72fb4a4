"""What runs the consensus core: the disk, the sockets and the tasks.

`driver` is the interface that the server uses. `loop` executes each `Ready` of the core in the
order that `registry.raft.ready` documents.
"""
