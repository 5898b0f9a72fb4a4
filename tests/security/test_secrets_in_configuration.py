"""Nothing shows the credentials in join strings, or those in keys without effect."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from registry.cli.main import main
from registry.hooks import DiscoveryFailed, DiscoveryProvider, hookimpl
from registry.testing.in_process import agent_in_process
from support.timing.waiting import until

SECRET = "s3cret"


def without_effect(secret: str) -> dict[str, Any]:
    return {
        "cloud": {"client_secret": secret},
        "ui_config": {"metrics_proxy": {"add_headers": [{"name": "X-Key", "value": secret}]}},
        "telemetry": {"circonus_api_token": secret},
        "auto_config": {"intro_token": secret},
        "connect": {"ca_config": {"token": secret, "auth_method": {"params": {"id": secret}}}},
    }


def joining(start: str, secret: str = SECRET) -> dict[str, Any]:
    return {"retry_join": [f"{start} secret_access_key={secret}{{{{b"]}


class Cloud:
    """A provider whose errors quote its arguments."""

    @hookimpl
    def registry_discovery_providers(self) -> list[DiscoveryProvider]:
        def discover(arguments: Mapping[str, str]) -> list[str]:
            raise DiscoveryFailed(f"refused: {arguments}")

        return [DiscoveryProvider(name="cloud", discover=discover)]


@pytest.mark.parametrize(
    ("keys", "status"),
    [
        pytest.param(without_effect(SECRET), 0, id="without effect"),
        pytest.param(joining("provider=unknown"), 1, id="unknown provider"),
        pytest.param(joining("provider = unknown"), 1, id="spaces"),
        pytest.param(joining("provdier=cloud"), 1, id="misspelt"),
        pytest.param(joining("provider=cloud", f'"{SECRET}'), 1, id="open quote"),
    ],
)
def test_validate(
    keys: dict[str, Any], status: int, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "agent.json"
    file.write_text(json.dumps({"data_dir": str(tmp_path), "bind_addr": "127.0.0.1", **keys}))
    statuses = {main(["validate", *flags, str(file)]) for flags in ([], ["-format=json"])}
    assert SECRET not in "".join(capfd.readouterr())
    assert statuses == {status}


@pytest.mark.parametrize("start", ["provider=cloud", "provider = cloud"])
async def test_a_running_agent(start: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG", "registry")
    keys = joining(start) | without_effect(SECRET) | {"auto_reload_config": False}
    async with agent_in_process({"mine": Cloud()}, config=keys) as agent:
        await until(lambda: "provider cloud found no address: refused" in caplog.text)
        agent.write_config("zz.json", joining(start, f"{SECRET}2") | without_effect(f"{SECRET}2"))
        report = (await agent.http.put("/v1/agent/reload")).raise_for_status().text
        own = (await agent.http.get("/v1/agent/self")).raise_for_status().text
    for key in ("retry_join", "client_secret", "add_headers", "circonus", "intro_", "ca_config"):
        assert re.search(f"{key}.*: changed", caplog.text)
    assert SECRET not in report + own + caplog.text
