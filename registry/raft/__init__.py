"""Raft consensus: a log that a few servers replicate, and that never loses an acknowledged entry.

Consensus bugs depend on timing, so the rules are kept apart from all I/O, where a simulation can
replay them. The **core** (the modules in this folder) is a synchronous state machine. It takes
input through the methods of `RaftCore`, and returns all effects in a `Ready`. The **shell**
(`shell`) owns the clock, the disk and the sockets, and executes each `Ready`.

Contract: an entry in `Ready.committed` is durable on a quorum. Every server applies it exactly
once, at the same index and in the same order.

Start with `DESIGN.md`, which defines the terms, then read `core`. T is the election timeout, and
numbers such as R-31 name the rules that `DESIGN.md` refers to.
"""
