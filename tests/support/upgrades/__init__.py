"""Earlier versions from the git history, and the data that they wrote."""
