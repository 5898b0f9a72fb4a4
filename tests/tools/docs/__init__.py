"""Tools for the manual: they build its site, summarize its references and run its commands."""
