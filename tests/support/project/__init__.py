"""Tools for the repository: wheels, versions, layers, the manual and its commands."""
