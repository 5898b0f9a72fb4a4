"""Starts agents and commands as forks of a process that has done their imports.

An agent spends about a second of CPU time on imports, and the tests start hundreds of agents.
`popen.py` decides which programs are forked, and `server.py` is the process that forks them.
"""
