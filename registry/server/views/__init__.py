"""The server's side of views: it keeps the results of queries current for client agents.

`rows` and `history` compute what to send, `results` reads each query once per change, and
`subscriptions` answers the calls in `messages`. `registry/agent/views/DESIGN.md` has both sides.
"""
