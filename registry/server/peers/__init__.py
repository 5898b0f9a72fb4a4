"""How servers and client agents talk: which addresses, which calls, who may answer.

`registry.rpc` carries the bytes; this package gives them their meaning.
"""
