"""The `tls` commands, which write certificate files and need no agent."""
