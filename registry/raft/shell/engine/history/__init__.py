"""Repairs the log after a database failover or restore has lost committed entries.

Start at `recovery`. It compares the local log with the engine's (`comparison`, `engine_generation`,
`terms`) and with those of the other servers (`inquiry`), and appends the lost entries again
(`refill`).
"""
