"""Step 5 of a release: programs read it, and report that they run it. Start at `endpoints.py`."""
