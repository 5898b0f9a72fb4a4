"""Raft cores and drivers in one process, with a log in memory."""
