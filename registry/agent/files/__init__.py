"""Keeps a mistake in one configuration file from harming the services of the other files.

Each file of definitions (services, checks, watches) stands alone. While a file is faulty, its last
good version stays in effect. The settings of the agent are valid only together, so they apply all
or not at all. Start with `selection.py`. Source: services.md, "Find a mistake in a file".
"""
