"""The administration of access control: `/v1/acl`, bootstrap, login, and suggested policies.

This feature does not enforce permissions. The core does (`registry.server.acl`), and owns all that
enforcement needs: the tables of tokens, policies and roles, the configured management token, and
their replication to other datacenters. An agent without this feature allows and denies the same
requests.

`http` has the endpoints, `state` their commands and queries, and `server` the leader's part.
"""
