"""Plugins that belong to a test, and the installation of plugins' packages."""
