"""Rules that are removed one at a time, to show that tests notice it. Start at `table.py`."""
