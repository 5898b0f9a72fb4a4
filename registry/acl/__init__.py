"""The rule language of access control, and the rights that rules give.

The package is pure: it has no state, clock or network. `rules` parses texts, and `rights` decides
single requests. Tokens and policies are stored by `registry.state.acl`.
"""
