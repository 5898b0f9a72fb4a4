"""The responses of the HTTP API: agents encode these types, commands decode them.

A response that no command reads stays beside its endpoint. The modules here import little, because
commands load them at each start. For the same reason, a response is a `TypedDict` and not an
`ApiObject` if its command does not otherwise need msgspec.

A command may be newer than its agent, so a field that a response gains after a release needs a
default, or `NotRequired` in a `TypedDict`. `tests/upgrades/test_older_agents.py` checks that.
"""
