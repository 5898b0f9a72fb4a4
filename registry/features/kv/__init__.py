"""Additions to the KV store: `versions` of keys, and `schemas` for the values below a prefix."""
