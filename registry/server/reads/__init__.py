"""Reads of the replicated state: their consistency, their caches, and filters.

Start at `read_runner`. Reads that take long run in pieces (`registry.server.long_reads`).
"""
