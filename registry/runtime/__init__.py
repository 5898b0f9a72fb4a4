"""General helpers that keep one Python process responsive under load.

Raft, gossip and all requests share one event loop, so any long step or greedy caller could make a
healthy server look dead. `background` moves long work to threads, `pacing` spreads work over the
loop's iterations, `fairness` divides resources among callers, and `sandbox` parses untrusted input
in child processes. `supervisor` restarts failed tasks. The other modules help with tasks, files and
certificates. None of them knows about services or keys.
"""
