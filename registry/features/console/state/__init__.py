"""The web UI's tables, commands and queries. They exist even if the UI is disabled."""
