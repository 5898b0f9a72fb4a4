"""Damages each kind of file of stopped agents (operations.md, "Damaged files")."""
