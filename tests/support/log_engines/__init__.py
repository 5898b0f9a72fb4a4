"""Log engines for tests: real databases, and one that fails on demand."""
