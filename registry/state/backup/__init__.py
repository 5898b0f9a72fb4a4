"""The whole state at once: its dump, the validation of a backup, and an operator's restore."""
