"""The endpoints below `/v1/internal/ui`. Agents serve them even without the files of the UI."""
