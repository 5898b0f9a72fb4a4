"""Runs the HTTP, TCP and gRPC checks that the catalog has for nodes without an agent.

A *prober* is an agent with `external_check_cidrs`. Its heartbeat (`calls`) brings its changed
results to the leader, and returns its changed jobs. So a prober neither reads nor writes the
catalog, and its token needs no right to do so.

Start at `dispatcher`, which decides who runs a check and what the results mean. `leader` feeds it
and writes each new status; `prober` runs the jobs; `definitions` says which checks can run. Nothing
but the status is replicated: with a new leader, all jobs start again.
"""
