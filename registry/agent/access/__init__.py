"""The second gate: access control for what an agent holds itself.

Servers decide about the replicated state (`registry.server.access`). Local services and checks,
members, events and logs never reach a server, so the agent decides. `tokens` has the agent's own
tokens, and `resolver` finds the rights of a token. Each endpoint declares the right that it needs
(`registry.http.operations.Guard`). `local_rights` has the rules for services and checks, and
`revocation` ends waits and streams.
"""
