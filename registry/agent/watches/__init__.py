"""Watches: run a program or call an HTTP endpoint when something changes.

`sources` waits for the results of each type of watch, `handlers` has the built-in
handlers, `runner` runs all watches of an agent. Start at `runner.Watches`.
"""
