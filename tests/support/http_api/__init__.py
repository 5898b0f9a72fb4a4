"""Servers, clients and proxies for tests of the HTTP API."""
