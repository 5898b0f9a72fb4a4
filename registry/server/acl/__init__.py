"""A server's work for the state of access control: setup, expiry and replication.

`registry.server.access` decides requests. This package is only imported if access control is on.
"""
