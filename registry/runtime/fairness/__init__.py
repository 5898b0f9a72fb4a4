"""Divides an agent's resources fairly, so that a caller that takes too much harms only itself.

The main numbers are in troubleshooting.md, "Fair shares".
"""
