"""The isolation of key services."""

from contextlib import closing
from typing import Any

import pytest

from registry.errors import PluginError
from registry.hooks import KeyService, hookimpl
from registry.plugins import Plugins


async def wrap_soon(key: bytes, context: str) -> int:
    return int(key)


class FaultyKeys:
    def __init__(self, wrap: Any) -> None:
        self._wrap = wrap

    @hookimpl
    def registry_key_services(self) -> list[KeyService]:
        return [KeyService(name="a", wrap=self._wrap, unwrap=lambda key, _: "text")]


@pytest.mark.parametrize(
    "wrap",
    [lambda key, _: int(key), wrap_soon, lambda key, _: wrap_soon(key, "")],
    ids=["plain", "async", "async behind a lambda"],
)
async def test_registry_key_services(wrap: Any, caplog: pytest.LogCaptureFixture) -> None:
    with closing(Plugins()) as plugins:
        plugins.add("faulty", FaultyKeys(wrap))
        (service,) = plugins.key_services()
        with pytest.raises(PluginError, match="ValueError") as raised:
            await service.wrap(b"the data key", "")
        assert "the data key" not in f"{raised.value} {caplog.text}"
        with pytest.raises(PluginError, match="returned str, expected bytes"):
            await service.unwrap(b"wrapped", "")
