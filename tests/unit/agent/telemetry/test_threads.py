"""`Metrics` is not thread-safe, so an agent must change it only on its event loop."""

import threading

import msgspec
import pytest

from registry.agent.telemetry.metrics import Metrics
from registry.hooks import hookimpl
from support.access.guarded import Guarded


class Settings(msgspec.Struct):
    greeting: str = ""


class Plugin:
    @hookimpl
    def registry_settings(self) -> type[Settings]:
        return Settings


@pytest.mark.agent(plugins={"mine": Plugin()})
async def test_hooks_that_a_thread_calls_are_counted_on_the_loop(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads: set[int] = set()

    def count(metrics: Metrics, name: str, amount: float = 1, **labels: str) -> None:
        if labels == {"plugin": "mine", "hook": "registry_settings"}:
            threads.add(threading.get_ident())

    monkeypatch.setattr(Metrics, "count", count)
    await agent.ok("PUT agent/reload")  # a thread validates the settings
    assert threads == {threading.get_ident()}
