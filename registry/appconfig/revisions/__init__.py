"""Validates and compares the revisions of one application. Start at `revision.py`."""
