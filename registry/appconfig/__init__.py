"""Turns a directory of files into the configurations of applications, without an agent.

Start at `directory.py`, which has the interface. The config server (`registry.features.appconfig`)
and the command line both build on this package. `DESIGN.md` has the reasons.
"""
