"""Step 2 of a release: the leader drafts and validates it. Start at `leader_step.py`."""
