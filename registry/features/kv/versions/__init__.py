"""Versions of keys: each value that a key had, with its index, time, author and reason.

They are a part of the replicated state, and are written by the command that changes the key.
`storage` has the tables and finds the version at a point in time, `commands` writes and trims
them, `queries` filters them by the reader's permissions, and `rollback` writes old values back
with the transaction of `restore_keys`. The `leader` writes its setting `kv_versions` into the log.
"""
