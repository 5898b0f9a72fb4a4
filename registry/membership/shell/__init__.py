"""A gossip pool on real sockets: the loop that drives the cores and performs their outputs.

    sockets ──> inbox ─┐                       ┌─> packets, streams, files
    deadlines ─────────┼─> PoolCore ─> outputs ┼─> listeners (events, in order)
    callers ───────────┘                       └─> callers that wait for a join, query or leave

The cores (`swim.core`, `serf.core`) make all decisions. This package does what takes time: sockets,
name resolution, and the keyring and snapshot files. Each runs in its own task or thread, so that
the loop never waits for it.

    pool        GossipPool: the loop, and the interface for the rest of the agent
    live_core   creates the cores, and gives tasks and callers access to them with the current time
    sockets     UDP and TCP on one port
    streams     TCP, both ways
    files       reads and writes keyring and snapshot in a separate thread
    joins       joins the pool through given or remembered addresses
    foreign_servers  keeps our servers and foreign ones out of each other's pool
    listeners   the listeners of events, each with a queue
"""
