"""Tools that `make` runs: for the environment, the import contracts, the manual and releases."""
