"""Conclusions from the catalog's checks: capacity, groups of failures, and who gets traffic."""
