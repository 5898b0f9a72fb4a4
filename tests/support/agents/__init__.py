"""Servers, commands and other parts of an agent, each running without the rest."""
