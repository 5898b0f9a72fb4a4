"""The types of auth methods `jwt` and `oidc`: both verify JSON Web Tokens.

Start at `login`. `settings` reads the `Config` of a method, `keys` verifies signatures, `key_sets`
fetches the keys that an issuer publishes, and `claims` checks times, issuer and audience.

With `oidc`, the leader gets the token from the provider. `oidc` has the flow, `oidc_settings` its
`Config`, `oidc_state` the `state` parameter, and `oidc_client` the messages to the provider.
"""
