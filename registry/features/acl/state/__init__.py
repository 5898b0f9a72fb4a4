"""The commands and queries of administration, and the tables of auth methods and binding rules.

The tables of tokens, policies and roles are the core's: `registry.state.acl.tables`.
"""
