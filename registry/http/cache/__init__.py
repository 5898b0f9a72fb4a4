"""Responses that are encoded once and sent to many clients (`registry/agent/views/DESIGN.md`).

A cached response has the same bytes that the handler would produce now. Start with `responses`,
which decides how a read is answered. `views` comes before it, and answers from the agent's views.
`table` stores the responses, `validity` ties them to a server's state, and `groups` lets blocking
requests wait together.
"""
