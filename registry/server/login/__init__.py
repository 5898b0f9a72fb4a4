"""Login: exchanges a bearer token of another system for an ACL token.

The leader does all of it, and believes nothing that an agent says about a bearer token. `logins.py`
is the place to start. The type of the auth method verifies the bearer token and returns its claims;
`bindings.py` turns the claims into roles and identities.
"""
