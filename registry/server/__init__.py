"""A server: holds a copy of the cluster's state, and answers reads and writes of it.

All servers apply the same replicated log (`consensus`), so their states stay equal. One server is
the leader. It turns commands into log entries (`writes`), and answers the reads that must be
current (`reads`). The other servers forward such requests to it (`routing`).

The leader also runs background tasks (`leader`): it adds and removes servers (`cluster`), ends
expired sessions (`expiry`) and lock delays (`lock_delays`), and deletes old tombstones. It hands
over if its wall clock is wrong (`clocks`).

The server's own agent calls `Server`, and other agents reach it through `endpoint`. Start at
`build`, which creates and connects all parts. `host` says what a server needs from its agent.
"""
