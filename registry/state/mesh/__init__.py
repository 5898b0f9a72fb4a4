"""Configuration entries of a service mesh.

The registry stores, lists and checks them as clients expect; it runs no mesh. Nobody needs to read
this package to understand the others. `entries` is its interface for configuration entries: it
reads, shows and stores them. For the mesh fields of a service, others use `settings` (the fields)
and `proxy_rules` (their validation).
"""
