"""Access control: the server that holds the state decides what a token may read and write.

Each command, query and call declares the permissions that it needs
(`registry.state.acl.declarations`). The token travels with each request (`bound`), and the server
that answers checks it. Start at `authorizer`.

A *grant* is a token's rules, ready to compile. A server finds it in its own state
(`stored_grants`), or in the primary datacenter (`secondary`). Replication is a part of enforcement:
without it, a token or a rule that was revoked in the primary would stay valid in the other
datacenters.
"""
