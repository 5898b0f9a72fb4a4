"""The snapshot in the engine, which makes a server's disk a cache.

`items` is its format, `trimming` is the leader's side, and `loading` that of a server that is
behind.
"""
