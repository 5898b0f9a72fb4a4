"""Time in tests: a manual clock, waits for a condition, and turns of the event loop."""
