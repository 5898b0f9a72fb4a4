"""Turns results and errors into the status, headers and bytes of a response."""
