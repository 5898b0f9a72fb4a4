"""An agent for each file of tests, and a cable to it that a test can cut."""

import os
import sys
import uuid
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from registry_agent_client import Registry

from registry.client import Client
from registry.testing.agent_thread import agent_thread
from support.network.cable import Cable, cable_to


@pytest.fixture(autouse=True)
def _own_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in [name for name in os.environ if name.startswith(("REGISTRY_HTTP", "CONSUL_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("REGISTRY_CACHE_DIR", str(tmp_path / "cache"))
    monkeypatch.setattr("registry_agent_client.timing.PAUSE_FIRST_S", 0.005)
    monkeypatch.setattr("registry_agent_client.services.WRITE_S_MIN", 10)
    for module in ("locks", "services"):  # a stall of the machine must not end a cleanup
        monkeypatch.setattr(f"registry_agent_client.{module}.CLEANUP_S", 30)


@pytest.fixture(scope="module")
def agent() -> Iterator[Client]:
    with agent_thread() as agent:
        yield agent.client


@pytest.fixture
def name() -> str:
    """A name that no other test on the same agent uses."""
    return f"n{uuid.uuid4().hex[:8]}"


@pytest.fixture
async def cable(agent: Client) -> AsyncIterator[Cable]:
    async with cable_to(agent.settings.address) as cable:
        yield cable


@pytest.fixture
async def registry(cable: Cable) -> AsyncIterator[Registry]:
    async with Registry(cable.address) as registry:
        yield registry
