"""What every layer needs of the process: tasks, background work, `pacing` of the event loop,
back-off, listeners, fair shares of its resources, a `sandbox` for foreign input, private files and
certificates. The package knows nothing of the registry's domain.
"""
