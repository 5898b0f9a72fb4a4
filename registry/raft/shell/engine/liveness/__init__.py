"""Distinguishes a dead server from a server that is only cut off from the others.

A leader on a log engine needs no majority, so it may be the one that is cut off. `presence` shows
through the engine which servers are alive. `contacts` compares that with the servers that this
server reaches, and `connectivity` does the I/O for both.
"""
