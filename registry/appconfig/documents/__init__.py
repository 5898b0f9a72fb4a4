"""Parses, merges, validates and writes configurations.

    file --parsing--> Document --merging--> Configuration --writing--> bytes

All functions are pure. They do not limit their own cost, so a server calls them only in
`registry.runtime.sandbox`. They raise `InvalidInput`, whose text never quotes a value. Start with
`registry/appconfig/documents/values.py` and `registry/appconfig/documents/names.py`, which have the
data model. Only `registry/appconfig/documents/sources.py` may be used on the event loop.
"""
