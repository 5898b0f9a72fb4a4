"""Schemas for single values: `config/_schemas/app/` has the schema of each key below `app/`.

Only the schema with the longest matching prefix applies. A new schema affects only later writes.
`state` finds schemas and says who may change them. The `guard` checks each write on the leader, and
runs `validation` in the sandbox. `apply` checks nothing: it must not depend on a library's version.
"""
