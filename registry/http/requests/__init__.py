"""Interprets a request: its parameters, its body, and the datacenter that it is for."""
