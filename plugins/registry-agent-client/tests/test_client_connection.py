"""The way to the agent: the environment, TLS, retries and cancellation."""

import ast
import asyncio
import sys
from pathlib import Path
from unittest.mock import AsyncMock

import httpx
import pytest
import registry_agent_client
from registry_agent_client import Refused, Registry, Unavailable, environment
from registry_agent_client.connection import Connection, Freshness, Watch, status_error
from registry_agent_client.errors import NotApplied
from registry_agent_client.timing import seconds

from registry.client import Client
from registry.testing.in_process import agent_in_process
from registry.testing.ports import free_ports
from support.access.authorities import FileAuthority
from support.network.cable import Cable


def test_the_package_imports_nothing_of_the_server() -> None:
    imported = set()
    for path in Path(registry_agent_client.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                imported |= {(path.stem, each.name) for each in node.names}
            elif isinstance(node, ast.ImportFrom) and not node.level:
                imported.add((path.stem, node.module))
    known = {*sys.stdlib_module_names, "httpx", "msgspec"}
    others = {(file, name) for file, name in imported if name.partition(".")[0] not in known}
    assert others == {("testing", "pytest")}


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("agent:8500", ("http://agent:8500", None)),
        ("[::1]:8500", ("http://[::1]:8500", None)),
        ("https://example.com/consul/", ("https://example.com/consul", None)),
        ("unix:///run/agent.sock", ("http://localhost", "/run/agent.sock")),
    ],
)
def test_addresses(address: str, expected: tuple[str, str | None]) -> None:
    assert environment.parse_address(address) == expected


@pytest.mark.parametrize("address", ["ftp://a", "a:port", "a:99999", "http://", "me:secret@a:1"])
def test_an_invalid_address_is_refused_and_not_shown(address: str) -> None:
    with pytest.raises(ValueError, match=r"^the agent's address \S+ must be host:port, [^@]*$"):
        Registry(address)


def test_the_order_of_tokens(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("file\n")
    for name, value, expected in [
        ("CONSUL_HTTP_TOKEN", "consul", "consul"),
        ("REGISTRY_HTTP_TOKEN", "ours", "ours"),
        ("CONSUL_HTTP_TOKEN_FILE", str(tmp_path / "token"), "file"),
    ]:
        monkeypatch.setenv(name, value)
        assert environment.Credentials("").token() == expected
    assert environment.Credentials("given").token() == "given"
    running = environment.Credentials("")
    (tmp_path / "token").write_text("")
    assert running.token() == "file"
    (tmp_path / "token").unlink()
    assert running.token() == "file"
    with pytest.raises(ValueError, match="cannot read the token file"):
        Registry()


def test_durations() -> None:
    assert [seconds(each) for each in (2, "500ms", "1h1m1.5s")] == [2, 0.5, 3661.5]
    for invalid in ("10", "", "1d", -1, float("nan")):
        with pytest.raises(ValueError, match="not a duration"):
            seconds(invalid)


@pytest.mark.parametrize("key", ["", "/a", "a//b", "a/../../acl/tokens", "."])
async def test_a_key_cannot_address_another_path(key: str) -> None:
    async with Registry() as registry:
        with pytest.raises(ValueError, match="invalid name"):
            await registry.kv.delete(key, recurse=True)


async def test_a_value_is_not_converted_silently() -> None:
    async with Registry(timeout=0) as registry:
        with pytest.raises(TypeError, match="must be str or bytes, not bytearray"):
            await registry.kv.put("a", bytearray(b"1"))


@pytest.mark.parametrize(
    ("status", "text", "kind"),
    [
        (500, "No cluster leader", NotApplied),
        (429, "", NotApplied),
        (500, "leadership lost while committing log", Unavailable),
        (403, "Permission denied", Refused),
    ],
)
def test_which_errors_allow_a_retry(status: int, text: str, kind: type) -> None:
    assert type(status_error(httpx.Response(status, text=text))) is kind


async def test_a_write_waits_for_an_agent_with_tls_and_a_socket(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    authority = FileAuthority(tmp_path)
    (port,) = free_ports(1)
    own = authority.issue("application")
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    for name, value in {
        "HTTP_ADDR": f"localhost:{port}",
        "HTTP_SSL": "true",
        "CAPATH": authority.file.parent,
        "TLS_SERVER_NAME": "agent.example",
        "CLIENT_CERT": own["cert_file"],
        "CLIENT_KEY": own["key_file"],
    }.items():
        monkeypatch.setenv(f"CONSUL_{name}", str(value))
    config = authority.issue("agent.example") | {"verify_incoming_https": True}
    config["addresses"] = {"http": "unix://agent.sock"}
    async with Registry(timeout=0) as impatient:
        with pytest.raises(Unavailable, match=r"cannot connect .* or set REGISTRY_HTTP_ADDR"):
            await impatient.kv.get("a")
    async with Registry(timeout="90s") as registry, asyncio.TaskGroup() as group:
        writing = group.create_task(registry.kv.put("a", "1"))
        async with agent_in_process(config=config, arguments=["-dev", f"-https-port={port}"]):
            assert await writing
            async with Registry("unix://agent.sock") as local:
                assert (await local.kv.get("a")).text == "1"
            monkeypatch.setenv("REGISTRY_TLS_SERVER_NAME", "other.example")
            async with Registry(timeout=0) as suspicious:
                with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
                    await suspicious.kv.get("a")


async def test_a_cancellation_is_lost_at_no_step_of_a_request(agent: Client, cable: Cable) -> None:
    for steps in range(25):
        async with Registry(cable.address) as registry, asyncio.TaskGroup() as group:
            reading = group.create_task(registry.kv.get("a"))
            for _ in range(steps):
                await asyncio.sleep(0)
            is_early = reading.cancel()
        assert reading.cancelled() == is_early, steps


async def test_an_unchanged_configuration_is_not_sent_again(
    agent: Client, cable: Cable, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry_agent_client.connection.WAIT_S", 0.01)
    agent.put(
        "/v1/release/apply",
        json_body={"Repository": name, "Files": {f"{name}/default.yaml": "port: 1"}},
    )
    connection = Connection(cable.address, "", 10)
    try:
        watch = Watch(connection, f"/v1/appconfig/{name}", {})
        first = await watch.first()
        again = await watch.next()
    finally:
        await connection.close()
    assert again.json() == first.json() == {"port": 1}
    assert "content-type" not in again.headers  # so it was a 304


def test_only_a_leader_takes_a_watch_back_to_a_lower_index() -> None:
    def error_after(index: int, leader: str) -> str:
        headers = {"X-Consul-Index": str(index), "X-Consul-KnownLeader": leader}
        freshness.answered(httpx.Response(200, headers=headers))
        return freshness.error

    freshness = Freshness(Connection("", "", 0))
    assert error_after(9, "false") == "the agent has no contact with a leader"
    with pytest.raises(Unavailable):
        error_after(8, "false")
    assert error_after(8, "true") == ""


async def test_a_call_that_gives_up_raises_the_documented_error() -> None:
    with pytest.raises(Unavailable, match="cannot connect") as raised:
        await Connection("127.0.0.1:1", "", 0).request("GET", "/v1/kv/a")
    assert raised.type is Unavailable


async def test_a_retry_waits_as_long_as_the_agent_asks(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [httpx.Response(429, headers={"Retry-After": "2"}), httpx.Response(200)]
    monkeypatch.setattr(Connection, "_exchange", AsyncMock(side_effect=answers * 2))
    monkeypatch.setattr("registry_agent_client.timing.asyncio", clock := AsyncMock())
    connection = Connection("agent:8500", "", 3600)
    await connection.request("PUT", "/v1/kv/a")
    watch = Watch(connection, "/v1/kv/a", {})
    with pytest.raises(NotApplied):
        await watch.next()
    await watch.next()
    assert [2 <= each.args[0] <= 4 for each in clock.sleep.call_args_list] == [True, True]
