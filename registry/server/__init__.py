"""A server: applies a replicated log (`consensus`), and does the leader's work while it leads.

`Server` is the backend that the agent facade calls when this process is a server. It turns typed
commands into proposals and typed queries into reads with the requested consistency. If another
server leads, it forwards both to that server (`routing`, over `rpc.forwarding`).

While this server leads, one task group runs the leader's work (`leader`): the catalog and the Raft
configuration follow the gossip members (`members`, `reconcile`), autopilot promotes and removes
servers (`autopilot`), sessions expire (`expiry`), and old tombstones are deleted.

A server without a cluster joins or creates one (`bootstrap`). An operator can recover a cluster
that lost its quorum for good (`recovery`). Start at `build`, which makes all parts and
connects them; `host` says what a server needs of its agent.
"""
