"""`registry init`, which writes the secure configuration of a new cluster (`install.md`).

`cluster.py` and `users.py` make the content of the files and do no I/O, `directory.py` stores them,
and `command.py` has the flags and the texts. `removal.py` takes a host out of the member list.

A token exists only in a running cluster, but an agent needs its own from the start. So `init`
chooses the secrets and writes them into the configurations. `tokens.py` creates the tokens once the
servers have a leader, and again after a restore; the agents retry until then. `readiness.py` waits
for those retries.
"""
