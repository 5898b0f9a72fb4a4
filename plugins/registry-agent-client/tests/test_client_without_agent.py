"""`REGISTRY_VALUES_FILE`, and what a program says if it has neither that file nor an agent."""

import asyncio
from dataclasses import dataclass
from pathlib import Path

import pytest
from registry_agent_client import ConfigRejected, Lifespan, Registry, SyncRegistry, Unavailable

from registry.client import Client
from registry.testing.ports import free_ports
from support.timing.waiting import until


@dataclass
class Settings:
    uploads: Path


@pytest.fixture
def values(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (path := tmp_path / "values.json").write_text('{"uploads": "/srv"}')
    monkeypatch.setenv("REGISTRY_VALUES_FILE", str(path))
    return path


def test_the_file_replaces_even_a_running_agent(
    agent: Client, values: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with SyncRegistry(agent.settings.address, timeout="1h") as registry:
        config = registry.config("web", into=Settings)
        assert (config.value, config.release, config.error) == (Settings(Path("/srv")), None, "")
        registry.register("web", port=80, health="/")
        assert agent.get("/v1/agent/services").json() == {}
        for call in (registry.discover("db").pick, registry.lock("a").__enter__, registry.kv.list):
            with pytest.raises(Unavailable, match="REGISTRY_VALUES_FILE is set"):
                call()
    assert caplog.text.count("using no agent") == 1
    assert not (values.parent / "cache").exists()  # production must never start from these values


@pytest.mark.usefixtures("values")
async def test_the_agents_credentials_may_be_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", "https://agent:8501")
    monkeypatch.setenv("REGISTRY_HTTP_TOKEN_FILE", "/missing")
    monkeypatch.setenv("REGISTRY_CACERT", "/missing")
    web = Lifespan("web", port=80, into=Settings)
    async with web():
        assert web.config.value.uploads == Path("/srv")


@pytest.mark.parametrize(
    ("text", "kind", "words"),
    [
        (None, ValueError, "No such file"),
        ("uploads: /srv", ValueError, "must be a JSON object"),
        ('{"uploads": 5}', ConfigRejected, "does not fit Settings.*uploads"),
    ],
)
def test_a_bad_file_is_named(
    values: Path, text: str | None, kind: type[Exception], words: str
) -> None:
    values.unlink()
    if text:
        values.write_text(text)
    with SyncRegistry() as registry, pytest.raises(kind, match=f"values.json.*{words}"):
        registry.config("web", into=Settings)


async def test_the_first_failed_connection_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    async with Registry(address, timeout="1h") as registry, asyncio.TaskGroup() as group:
        reading = group.create_task(registry.config("web"))
        await until(lambda: "cannot connect to the agent" in caplog.text)
        assert "REGISTRY_VALUES_FILE" in caplog.text
        assert reading.cancel()
