"""The memory limit for long messages on streams."""

from __future__ import annotations

import pytest

from registry.errors import RemoteProtocolError
from registry.membership.shell.streams import LONG_BYTES_MAX, SHORT_BYTES, MemoryLimit


def test_long_messages_share_a_memory_limit() -> None:
    limit = MemoryLimit()
    with limit.reserve() as one:
        one(LONG_BYTES_MAX - SHORT_BYTES)
        with limit.reserve() as other:
            other(SHORT_BYTES)
            with pytest.raises(RemoteProtocolError, match="too many long messages"):
                other(1)
    with limit.reserve() as later:
        later(LONG_BYTES_MAX)


def test_short_messages_are_always_accepted() -> None:
    limit = MemoryLimit()
    with limit.reserve() as one, limit.reserve() as other:
        one(LONG_BYTES_MAX)
        other(SHORT_BYTES)
