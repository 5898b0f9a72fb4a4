"""Base class of the JSON objects in responses."""

from __future__ import annotations

from typing import Any, Self

import msgspec

from registry.values.api_names import spelled


class View(msgspec.Struct, frozen=True, gc=False, rename=spelled):
    """An object in a response. Its fields are encoded in the order of their definition."""

    @classmethod
    def of(cls, source: object, **stated: Any) -> Self:
        """Return the view with these fields; all others are the attributes of `source`."""
        others = (name for name in cls.__struct_fields__ if name not in stated)
        return cls(**{name: getattr(source, name) for name in others}, **stated)
