"""`registry release …`.

The commands are in `making`, `rollouts`, `reading` and `importing`. `directory` reads and writes
the files, `plans` prints what would change, and `outcomes` waits for a release and reports on it.
"""
