"""These tests use a real HTTP server whose backend commits at once."""

from support.http_api.http_fixtures import client, serve, server

__all__ = ["client", "serve", "server"]
