"""The settings below `plugins.settings.consul-bridge`."""

from __future__ import annotations

import msgspec


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    #: It has no default, so that installing the package opens nothing.
    enabled: bool
