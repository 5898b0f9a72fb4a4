"""The tables, commands and queries of the web UI. Servers keep them even if it is disabled."""
