"""Conventions between agents: the format version, protocol bytes and source addresses."""
