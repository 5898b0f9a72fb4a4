"""Serves Consul's client agents on the server port."""

from __future__ import annotations

from registry.hooks import hookimpl

from .settings import Settings

__version__ = "0.1.0"


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings
