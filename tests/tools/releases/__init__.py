"""Tools for a release: they build its wheels, list its requirements and record its formats."""
