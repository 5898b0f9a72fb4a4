"""Agents with access control or encryption, and the issuers of their tokens and keys."""
