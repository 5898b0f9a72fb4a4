"""The administration of access control: `/v1/acl`, bootstrap, login, and suggested policies.

Enforcement is the core's (`registry.server.acl`), and so is all that it needs: the tables of
tokens, policies and roles, the configured management token, and their replication to other
datacenters. An agent without this feature allows and denies the same requests.

`http` has the endpoints, `state` their commands and queries, and `server` the leader's part.
"""
