"""The audit log: two JSON lines for each HTTP request, which say who asked for what.

Start at `log`. `entries` decides what a line may contain, `writer` moves the lines off the event
loop, `files` rotates them, and `keeping` chooses those that outlast the rotation.
"""
