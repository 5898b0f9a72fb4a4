"""An empty server with `-bootstrap` looks for a cluster at its join addresses."""

import socket
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest

from registry.agent.gossip import join as join_module
from registry.hooks import DiscoveryProvider, hookimpl
from registry.testing.in_process import InProcessAgent
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES
from support.access.guarded import ROOT, Guarded
from support.access.secure_agents import member
from support.timing.waiting import until

BOOTSTRAP = {"server": True, "bootstrap": True}
FINDINGS = "operator/findings"


class Cloud:
    """A join provider that returns the address in its arguments, and hangs without one."""

    test_ended = threading.Event()

    @hookimpl
    def registry_discovery_providers(self) -> list[DiscoveryProvider]:
        return [DiscoveryProvider(name="cloud", discover=self._discover)]

    def _discover(self, arguments: Mapping[str, str]) -> Sequence[str]:
        if "address" not in arguments:
            self.test_ended.wait()
            return []
        return [arguments["address"]]


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """No test may depend on the time limit, unless it sets one."""
    monkeypatch.setattr(join_module, "LOOK_S_MAX", 600)
    monkeypatch.setattr(Cloud, "test_ended", threading.Event())
    yield
    Cloud.test_ended.set()


@pytest.fixture
def silent() -> Iterator[str]:
    """An address that accepts connections, and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Lookups of `hangs-*` block, and `servers` has an unused address before the right one."""
    real = socket.getaddrinfo
    ended = threading.Event()

    def look_up(host: str, *more: Any, **options: Any) -> Any:
        if host == "servers":
            return real("127.0.0.254", *more, **options) + real("127.0.0.1", *more, **options)
        if host.startswith("hangs-"):
            ended.wait()
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return real(host, *more, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    yield
    ended.set()


def server(root: Path, name: str, **keys: Any) -> AbstractAsyncContextManager[InProcessAgent]:
    return member(root / name, BOOTSTRAP | keys, None, {"cloud": Cloud()})


def gossip(agent: InProcessAgent) -> str:
    return f"127.0.0.1:{agent.node.config.ports.serf_lan}"


def new_ports() -> tuple[dict[str, int], str]:
    """Return the ports for an agent that starts later, and its gossip address."""
    ports = dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))
    return ports, f"127.0.0.1:{ports['serf_lan']}"


async def write(agent: InProcessAgent) -> None:
    await Guarded(agent).until("status/leader", bool)
    assert (await agent.http.put("/v1/kv/kept")).json()


async def has_the_key(agent: InProcessAgent) -> bool:
    await Guarded(agent).until("status/leader", bool)
    return (await agent.http.get("/v1/kv/kept")).status_code == 200


@pytest.mark.usefixtures("names")
@pytest.mark.parametrize(
    ("setting", "addresses"),
    [
        pytest.param("start_join", ["{first}"], id="join"),
        pytest.param("retry_join", ["{silent}", "a..b", "b:port", "{first}"], id="bad addresses"),
        pytest.param("retry_join", ["hangs-1", "hangs-2", "servers:{port}"], id="names"),
        pytest.param(
            "retry_join", ["provider=cloud", "provider=cloud address={first}"], id="providers"
        ),
        pytest.param("retry_join", ["{client}"], id="a client agent"),
    ],
)
async def test_it_joins_the_cluster_that_it_finds(
    tmp_path: Path, silent: str, setting: str, addresses: list[str]
) -> None:
    async with server(tmp_path, "a") as first, member(tmp_path / "c", {}, first) as client:
        await write(first)
        known = {"first": gossip(first), "client": gossip(client), "silent": silent}
        port = first.node.config.ports.serf_lan
        joins = {setting: [each.format(port=port, **known) for each in addresses]}
        async with server(tmp_path, "b", **joins) as second:
            assert await has_the_key(second)


async def test_it_joins_a_server_that_starts_a_moment_later(tmp_path: Path) -> None:
    ports, address = new_ports()
    async with server(tmp_path, "a", ports=ports) as first:
        await write(first)
    async with (
        server(tmp_path, "b", retry_join=[address]) as second,
        server(tmp_path, "a", ports=ports),
    ):
        assert await has_the_key(second)


async def test_it_founds_a_cluster_if_no_address_answers_in_time(
    tmp_path: Path, silent: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(join_module, "LOOK_S_MAX", 0.1)
    async with server(tmp_path, "a", retry_join=[silent, "provider=cloud"]) as agent:
        await write(agent)


async def test_it_does_not_wait_if_only_its_own_address_is_listed(tmp_path: Path) -> None:
    ports, address = new_ports()
    async with server(tmp_path, "a", ports=ports, retry_join=[address]) as agent:
        await write(agent)


async def test_servers_that_expect_three_join_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    keys = {"server": True, "bootstrap_expect": 3}
    async with (
        member(tmp_path / "b", keys, None) as second,
        member(tmp_path / "c", keys, second) as third,
        server(tmp_path, "a", retry_join=[gossip(second), gossip(third)]) as first,
    ):
        await write(first)
        assert [await has_the_key(each) for each in (second, third)] == [True, True]
    assert not [each.message for each in caplog.records if each.levelname == "ERROR"]


async def test_two_empty_servers_with_the_flag_wait_and_name_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    ports, address = new_ports()
    async with (
        server(tmp_path, "a", retry_join=[address]) as first,
        server(tmp_path, "b", ports=ports, retry_join=[gossip(first)]) as second,
    ):
        await until(lambda: caplog.text.count("and this server have -bootstrap") == 2)
        for agent in (first, second):
            assert (await agent.http.get("/v1/status/leader")).json() == ""
        assert "both b and this server" in (await first.http.get(f"/v1/{FINDINGS}")).text


async def test_status_names_a_server_of_another_cluster_while_it_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("registry.agent.self_checks.scheduler.KEPT_S", 0)
    monkeypatch.setattr("registry.agent.self_checks.cluster.ANSWER_S", 20)
    async with server(tmp_path, "a") as first:
        ours = Guarded(first)
        async with server(tmp_path, "b") as second:
            for agent in (first, second):
                await Guarded(agent).until(
                    "agent/self", lambda it: "cluster" in it["Member"]["Tags"]
                )
            await ours.until(FINDINGS, lambda it: it == [])
            assert (await second.http.put(f"/v1/agent/join/{gossip(first)}")).status_code == 500
            for agent, other in ((first, "b"), (second, "a")):
                [note] = await Guarded(agent).until(FINDINGS, bool)
                assert f"another cluster id: {other} (127.0.0.1)" in note["Text"]
            assert await ours.run_command(ROOT, "status") == 0
            assert "move their data directories away" in capsys.readouterr().out
        await ours.until(FINDINGS, lambda it: it == [])


async def test_a_wiped_server_without_join_addresses_names_the_other_side(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.agent.self_checks.scheduler.KEPT_S", 0)
    monkeypatch.setattr("registry.agent.self_checks.cluster.ANSWER_S", 20)
    ports, _ = new_ports()
    async with server(tmp_path, "b") as second:
        await write(second)
        joining = {"bootstrap": False, "retry_join": [gossip(second)]}
        stays = {"leave_on_terminate": False, "skip_leave_on_interrupt": True}
        async with server(tmp_path, "a", ports=ports, **joining, **stays) as first:
            assert await has_the_key(first)
        # With another port for the LAN pool, it meets the other server in the WAN pool only.
        moved = ports | {"serf_lan": free_ports(1)[0]}
        async with server(tmp_path / "wiped", "a", ports=moved) as wiped:
            await Guarded(wiped).until(FINDINGS, lambda it: "another cluster id: b (" in str(it))
