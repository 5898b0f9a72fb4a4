"""A service's `address` with a port is accepted, with a warning that names `port`."""

import json
from pathlib import Path

import pytest

from registry.cli.main import main
from registry.testing.in_process import agent_in_process

WITH_PORT = ["10.0.0.1:80", "[::1]:80", "db.example:5432", ":80"]
URLS = ["http://db.example", "https://10.0.0.1:443/a"]
ORDINARY = ["", "10.0.0.1", "db.example.", "::1", "2001:db8::80", "fe80::1%eth0"]


@pytest.mark.parametrize("address", [*WITH_PORT, *URLS, *ORDINARY])
def test_validate_warns(address: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    config = {"data_dir": str(tmp_path), "bind_addr": "127.0.0.1"}
    path = tmp_path / "db.json"
    path.write_text(json.dumps({**config, "service": {"name": "db", "address": address}}))
    assert main(["validate", str(path)]) == 0
    assert "".join(capfd.readouterr()).count('in "port"') == (address in WITH_PORT + URLS)


async def test_the_log_warns_of_a_file(caplog: pytest.LogCaptureFixture) -> None:
    addresses = [*WITH_PORT, *URLS, *ORDINARY, "[::1]", "unix:///run/db.sock"]
    services = [{"name": f"s{at}", "address": each} for at, each in enumerate(addresses)]
    async with agent_in_process({}) as agent:
        agent.write_config("services.json", {"services": services})
        assert (await agent.http.put("/v1/agent/reload")).status_code == 200
    assert {each for each in addresses if f"address {each!r}" in caplog.text} == {*WITH_PORT, *URLS}


@pytest.mark.parametrize("api", ["agent/service", "catalog"])
async def test_the_log_warns_but_does_not_fill(api: str, caplog: pytest.LogCaptureFixture) -> None:
    async with agent_in_process({}) as agent:

        async def warnings_after(address: str) -> int:
            service = {"Service": "db", "Address": address}
            in_catalog = {"Node": "n", "Address": "10.0.0.9", "Service": service}
            body = in_catalog if api == "catalog" else {"Name": "db", "Address": address}
            assert (await agent.http.put(f"/v1/{api}/register", json=body)).status_code == 200
            return caplog.text.count('in "port"')

        assert await warnings_after("10.0.0.1") == 0
        assert await warnings_after("10.0.0.1:80") == 1
        assert await warnings_after("10.0.0.1:80") == 1
        assert [await warnings_after(f"10.0.0.2:{port}") for port in range(25)][-1] == 20
