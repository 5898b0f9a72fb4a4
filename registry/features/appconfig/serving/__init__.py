"""Serves configurations to programs, and records which one each instance has.

A read: `endpoints` -> `reading` (waits, shares) -> `query` (on a server) and `rendering` (in the
sandbox). A report: `reporting` (the agent keeps and batches it) -> `recording` (on a server) ->
`status`. `instances` finds the service instance that a request means.
"""
