"""Keeps one history when the engine loses entries that it has acknowledged.

Start at `recovery`. It compares the local log with the engine's (`comparison`, `generations`,
`terms`) and with those of the other servers (`inquiry`), and appends the lost entries again
(`refill`).
"""
