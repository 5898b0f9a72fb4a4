"""Raft consensus: a log that a few servers replicate, and that never loses an acknowledged entry.

The package is a **core** and a **shell**. The core (`core`, `log`, `progress`, `leader`,
`follower`, `election`, `reads`, `membership`, `transfer`, `quorum`, `replica`, with the
values in `messages` and `ready`) is a synchronous state machine without clock, socket, file or
task. It receives input through the methods of `RaftCore` and returns all effects in a `Ready`. The
shell (`shell`, with `driver` as its interface) owns the disk and the sockets, and executes each
`Ready` in the order that `ready` documents. Production and the simulation in `tests/simulation` run
the same core.

Contract: an entry in `Ready.committed` is durable on a quorum. Every server applies it exactly
once, at the same index and in the same order. Start reading at `core`, then `DESIGN.md`.
"""
