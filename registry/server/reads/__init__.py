"""Reads of the replicated state: their consistency, blocking, and filters.

Start at `read_runner`. Reads that take long move to the background (`registry.server.long_reads`).
"""
