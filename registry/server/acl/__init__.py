"""Where a server finds the grants of tokens: in its own state, or in the primary datacenter.

`registry.server.access` decides requests with them. Replication is a part of enforcement: without
it, a token or a rule that was revoked in the primary would stay valid in the other datacenters.
"""
