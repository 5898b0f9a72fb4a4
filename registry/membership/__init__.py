"""Gossip: finds out which agents exist and which are alive, without a central list.

Agents probe each other and pass on what they learn. The agents that gossip together form a *pool*.
The protocol is that of memberlist and Serf, so Consul's agents can be in the same pool.

It has two layers. SWIM (`swim`) finds out which nodes are alive. Serf (`serf`), on top of it, calls
them members and adds graceful leaves, user events and queries. `shell` owns the sockets, and
`interfaces` defines the interfaces between these parts. Bad input from the network never raises: it
is dropped and counted.

To read the code, start with `interfaces`; to use it, with `shell.pool`. DESIGN.md has the
reasons.
"""
