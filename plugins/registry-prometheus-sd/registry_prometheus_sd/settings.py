"""The settings in `plugins.settings.prometheus-sd`."""

from __future__ import annotations

import msgspec


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    #: Separates the tags of a service; also added before the first and after the last one.
    tag_separator: str = ","
