"""Step 4 of a release: instances get it in steps, or it is rolled back. Start at `records.py`."""
