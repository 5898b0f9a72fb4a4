"""The rows that the config server keeps in the replicated state, and who may use them."""
