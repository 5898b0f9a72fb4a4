"""The audit log: two JSON lines for each HTTP request, which say who asked for what.

Start at `log`. `entries` decides what a line may contain, and `writer` moves the lines off the
event loop and into their file.
"""
