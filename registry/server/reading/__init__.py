"""Reads of the replicated state: their consistency, their caches, and filters.

Start at `reads`. Reads that take long run in pieces (`registry.server.long_reads`).
"""
