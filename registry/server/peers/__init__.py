"""How servers and client agents talk: which addresses, which connections, who may answer.

`registry.rpc` carries the bytes, and `registry.calls` says what they mean.
"""
