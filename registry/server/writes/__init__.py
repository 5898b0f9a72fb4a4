"""Writes on the leader: one ordered list of steps, from the check of the token to the log.

Start at `pipeline`, which lists the steps and runs them; `steps` says what a step is. After the
last step comes `proposals`. The leader's own tasks skip the steps and call `proposals` directly. So
`proposals` does what every write needs: it checks feature `levels` and splits `large_nodes`.
"""
