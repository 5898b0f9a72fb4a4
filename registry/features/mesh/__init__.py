"""Configuration entries of a service mesh, and the endpoints that its clients expect.

The registry stores, lists and deletes entries; it runs no mesh. Start at `entries`, which has the
table, the commands and the queries. The `Proxy` and `Connect` fields of a service belong to the
catalog (`registry.values.proxy_settings`), and work without this feature.
"""
