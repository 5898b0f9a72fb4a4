"""The config server: it stores directories of files as releases, and serves them to applications.

`DESIGN.md` has the map of the folders, and the reasons. `plugin.py` connects them to the agent.
"""
