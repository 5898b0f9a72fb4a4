"""The version of the agent, and of each package that is released with it.

The packages in `plugins/` link to this file, so each wheel gets a copy.
"""

__version__ = "0.16.0"
