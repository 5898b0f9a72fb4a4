"""The part of the shell that calls a log engine. See `registry/raft/external_log/DESIGN.md`.

calls                 makes the calls for the core, and runs the four packages below
connection, records   one log of an engine, and the bytes of an entry
migration             prepares a new log
snapshots/            stores and loads the snapshot, and trims the log
history/              recovers entries that the engine has lost
liveness/             finds out whether a server is dead or cut off
ownership/            names, copies of data directories, and takeovers
"""
