"""Damages each kind of file of stopped agents (operations.md, "Corrupt files")."""
