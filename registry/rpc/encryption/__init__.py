"""Encryption and authentication of one RPC connection, without a socket.

A connection has up to two layers between the socket and the frames: TLS (`tls_layer`), and inside
it the gossip key (`key_layer`). They are independent, so each can be turned on while the cluster
runs. If TLS has verified both sides, it alone encrypts, and the gossip key is only proved
(`key_proof`). Start at `channel`, which chooses the layers. An agent without keys never imports it.
"""
