"""Which servers are alive in the engine, and which of them this server reaches.

`presence` is the only test of whether a server is alive. `contacts` has the rules for a server that
is cut off, and `connectivity` runs them.
"""
