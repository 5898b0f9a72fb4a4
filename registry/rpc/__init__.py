"""RPC between agents: many requests at a time over one connection per peer.

The side that dials (the dialler) sends requests, and the side that accepts the connection (the
acceptor) answers them. The dialler can also cancel requests (`Cancel`), and send messages that need
no answer (`Notice`). Both can check that the other side still responds (`Ping`). The bodies are
bytes that this package does not interpret. Errors of `registry.errors` cross the wire with type,
text and fields (`faults`).

Start at `stream`, the protocol without a socket. `connection` and `session` run it on sockets.
`server` listens, and `acceptor` has what its sessions share.
`pool` keeps one connection per peer. `security` has the settings that `encryption` enforces.
`other_protocols` hands connections in other protocols, such as Consul's, to plugins.
"""
