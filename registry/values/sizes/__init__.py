"""Limits on the size of requests and log entries, and a dictionary of limited size."""
