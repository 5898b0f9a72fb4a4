"""Gossip: which members are in the pool and which are alive (protocol: memberlist and Serf).

It has two layers. SWIM (`swim`) finds out which nodes are alive. Serf (`serf`), on top of it, calls
them members and adds graceful leaves, user events and queries. `shell` owns the sockets, and
`interfaces` defines the interfaces between these parts. Bad input from the network never raises: it
is dropped and counted.

To read the code, start with `interfaces`; to use it, with `shell.pool`. DESIGN.md has the
reasons.
"""
