"""The web UI with access control."""
