"""Step 3 of a release: one command stores it, and queries read it. Start at `apply_release.py`."""
