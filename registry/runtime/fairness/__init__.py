"""Divides an agent's resources fairly, so that a caller that takes too much harms only itself.

Users read about it in troubleshooting.md, "Fair shares".
"""
