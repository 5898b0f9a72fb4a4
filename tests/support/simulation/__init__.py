"""Simulate a whole Raft cluster in one process, on virtual time, with injected faults.

The cores are the real ones; disk, network, clocks and clients are simulated. One seed determines
everything, so a run is a pure function of (code, seed, options) and can be replayed exactly. Each
run enables a random subset of faults, some at extreme rates ("swarm testing"), because this also
produces rare combinations. After every event the checkers compare the true state of all servers. At
the end the faults stop, and the cluster must recover: elect a leader, commit, and reach the same
state on all servers (I-17).

A run (`run`) has a `cluster` of servers, `client`s whose operations are recorded in `history`, an
`operator` that changes the membership, a `nemesis` that injects faults, and a `recovery` phase at
the end. All of them share one `world`.

A `server` continues after a crash with a new `life`. Each life works like
`registry.raft.shell.driver`: `loop` feeds the core, `group_commit` runs one sync at a time and
delays messages until the state they promise is durable, `applying` applies entries and compacts the
log, `snapshots` sends snapshots to peers that are far behind, and `requests` keeps the open client
requests. Each server counts ticks on its own clock, which may run fast or slow.
"""

from support.simulation.options import Options, T
from support.simulation.run import Simulation, Summary

__all__ = ["Options", "Simulation", "Summary", "T"]
