"""Responses that are encoded once and sent to many clients (`registry/agent/views/DESIGN.md`).

Start with `responder`, which takes a read from its handler to a view, the cache or a server.
`responses` is the cache, `table` stores its responses, and `validity` ties them to a server's
state. `coalesced_read` lets identical blocking requests share one read.
"""
