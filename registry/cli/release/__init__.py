"""`registry release …`.

The commands are in `apply`, `rollouts`, `status_and_history` and `import_kv`. `directory` reads and
writes the files, `plans` prints what would change, and `outcomes` waits for a release and reports
on it.
"""
