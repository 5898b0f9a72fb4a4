"""Access control for the data that an agent holds itself.

Servers decide about the replicated state (`registry.server.acl`). Local services and checks,
members, events and logs never reach a server, so the agent decides. `tokens` has the agent's own
tokens, and `resolver` finds the permissions of a token. Each endpoint declares the permission that
it needs (`registry.http.operations.Requires`). `registry.agent.local.permissions` has the rules for
services and checks, and `revocation` ends waits and streams.
"""
