"""Responses that are encoded once and sent to many clients (performance.md, "The response cache").

A cached response has the same bytes that the handler would produce now. Start with `responses`,
which decides how a read is answered. `views` comes before it, and answers from the agent's views.
`table` stores the responses, and `validity` decides whether
one may still be sent.
"""
