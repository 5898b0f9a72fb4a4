"""The type of auth methods `jwt`: verifies the JSON Web Tokens of logins.

Start at `login`. `settings` reads the `Config` of a method, `keys` verifies signatures, `key_sets`
fetches the keys that an issuer publishes, and `claims` checks times, issuer and audience.
"""
