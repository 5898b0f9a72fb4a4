"""Writes on the leader: one ordered list of steps, from the check of the token to the log.

Start at `steps`, which says what a step is. `registry.server.build` has the list. The leader's own
tasks pass no step: they use the `Proposer`, in which the last step ends too.
"""
