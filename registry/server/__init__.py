"""A server: applies a replicated log (`consensus`), and does the leader's work while it leads.

`Server` is the backend that the agent facade calls when this process is a server. It turns typed
commands into proposals and typed queries into reads with the requested consistency. If another
server leads, it forwards both to that server (`routing`, over `peers.forwarding`).

While this server leads, one task group runs the leader's work (`leader`): the set of servers
follows the gossip members (`cluster`), sessions expire (`expiry`), and old tombstones are deleted.

Requests of other agents arrive at `endpoint`. Start at `build`, which makes all parts and connects
them; `host` says what a server needs of its agent.
"""
