"""Base class of the JSON objects in responses."""

from __future__ import annotations

import msgspec

from registry.values.api_names import spelled


class View(msgspec.Struct, frozen=True, gc=False, rename=spelled):
    """An object in a response. Its fields are encoded in the order of their definition."""
