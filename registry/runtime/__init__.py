"""What every layer needs of the process: tasks, background work, listeners, fair shares of its
resources, private files and certificates. The package knows nothing of the registry's domain.
"""
