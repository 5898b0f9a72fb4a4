"""The isolation of key services."""

from __future__ import annotations

from contextlib import closing

import pytest

from registry.errors import PluginError
from registry.hooks import KeyService, hookimpl
from registry.plugins import Plugins


class FaultyKeys:
    @hookimpl
    def registry_key_services(self) -> list[KeyService]:
        return [KeyService(name="a", wrap=lambda key, _: int(key), unwrap=lambda key, _: "text")]


async def test_registry_key_services(caplog: pytest.LogCaptureFixture) -> None:
    with closing(Plugins()) as plugins:
        plugins.add("faulty", FaultyKeys())
        (service,) = plugins.key_services()
        with pytest.raises(PluginError, match="ValueError") as raised:
            await service.wrap(b"the data key", "")
        assert "the data key" not in f"{raised.value} {caplog.text}"
        with pytest.raises(PluginError, match="returned str, expected bytes"):
            await service.unwrap(b"wrapped", "")
