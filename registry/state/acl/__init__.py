"""What enforcement needs in the state: tokens, policies and roles, and the permissions that they
give.

Here only the leader's own commands change them: `setup` and `replicas`. The commands of clients
belong to the administration of access control, which is a feature.
"""
