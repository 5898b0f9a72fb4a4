"""Discovery keeps a running, passing instance, and drops a dead one within a bound.

`run.py` is one run; start there. `site.py` has the agents and programs, `callers.py` asks the
agents, and `oracle.py` says what the answers must be.
"""
