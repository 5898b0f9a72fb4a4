"""What enforcement needs in the state: tokens, policies and roles, and the permissions that they
give.

Each command, query and call says which permissions it needs (`declarations`), and `rechecked`
repeats that check in `apply`.

Here only the leader's own commands change the tables: `setup` and `replicas`. Those of clients
belong to the administration of access control, which is a feature.
"""
