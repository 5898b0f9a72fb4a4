"""Writes on the leader: one ordered list of steps, from the check of the token to the log.

Start at `steps`, which says what a step is. `registry.server.build` has the list. After the last
step comes `proposals`. The leader's own tasks pass no step and start there, so it has what must
hold for them too: the check of `levels`, and the splitting of `large_nodes`.
"""
