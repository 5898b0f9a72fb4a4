"""The rule language of access control, and the permissions that rules give.

The package is pure: it has no state, clock or network. `rules` parses texts, and `permissions`
decides single requests. Tokens and policies are stored by `registry.state.acl`.
"""
