"""Backups: writes the whole state as a dump, validates a dump, and restores from it."""
