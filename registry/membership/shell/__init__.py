"""A gossip pool on real sockets: the loop that drives the cores and performs their outputs.

    sockets ──> inbox ─┐                       ┌─> packets, streams, files
    deadlines ─────────┼─> PoolCore ─> outputs ┼─> listeners (events, in order)
    callers ───────────┘                       └─> callers that wait for a join, query or leave

The cores (`swim.core`, `serf.core`) make all decisions. This package does what takes time: sockets,
name resolution, and the keyring and snapshot files. Each runs in its own task or thread, so that
the loop never waits for it.

    pool           GossipPool: connects the parts, and is the interface for the rest of the agent
    startup        creates the cores from the settings and the files
    live_core      gives tasks and callers access to the cores, with the current time
    loop           collects input, then steps once
    effects        passes each output of the cores to the part that performs it
    tasks          the tasks that run beside the loop and end with it
    sockets        UDP and TCP on one port
    networks       the networks from which packets and streams are accepted
    streams        TCP, both ways
    dialling       sends one message by TCP and reads the reply; resolves addresses
    files          writes keyring and snapshot in a separate thread
    keyring_file, snapshot_file   the formats of these files
    joins          joins the pool through given or remembered addresses
    answers        this member's queries, and the callers that wait for answers
    delivery       logs events and passes them to the listeners
    listeners      the listeners, each with a queue
"""

from registry.membership.shell.pool import GossipPool

__all__ = ["GossipPool"]
