"""`snapshot save -stale`: the leader's state, or without a leader the state of the asked server."""

import asyncio
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from registry.cli.commands.snapshot import verify
from registry.cli.main import main
from registry.testing.process import free_ports
from support.access.guarded import ACL, ROOT, Guarded, guarded_agent

STALE = "GET snapshot?stale"


class Site:
    """Agents that keep their ports and data across a restart."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._ports: dict[str, dict[str, int]] = {}

    def agent(self, name: str, *flags: str, **config: Any) -> AbstractAsyncContextManager[Guarded]:
        kinds = ("http", "dns", "server", "serf_lan", "serf_wan")
        ports = self._ports.setdefault(name, dict(zip(kinds, free_ports(5), strict=True)))
        timing = {"raft_multiplier": 1, "rpc_hold_timeout": "1s", "leave_drain_time": "1ms"}
        return guarded_agent(
            arguments=flags,
            data_dir=self._root / name,
            node_name=name,
            ports=ports,
            performance=timing,
            **config,
        )

    def join(self, name: str) -> str:
        return f"-retry-join=127.0.0.1:{self._ports[name]['serf_lan']}"

    async def pair(
        self, first: AsyncExitStack, second: AsyncExitStack, *flags: str, **config: Any
    ) -> tuple[Guarded, Guarded]:
        """Start the servers "a" and "b". Neither has a quorum without the other."""
        flags = ("-server", "-bootstrap-expect=2", *flags)
        a = await first.enter_async_context(self.agent("a", *flags, **config))
        b = await second.enter_async_context(self.agent("b", *flags, self.join("a"), **config))
        await a.until("status/leader")
        await b.until("status/leader")
        return a, b


async def lose_quorum(survivor: Guarded, other: AsyncExitStack) -> None:
    await survivor.ok("PUT kv/kept")
    await survivor.until("kv/kept?stale")
    await other.aclose()
    await survivor.until("status/leader", lambda leader: not leader)


@pytest.mark.slow
async def test_a_survivor_saves_its_state_also_after_a_restart(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    site = Site(tmp_path)
    file = tmp_path / "saved.snap"

    async def save(agent: Guarded) -> str:
        """Return the warnings."""
        capsys.readouterr()
        assert await agent.run_command(ROOT, "snapshot save", "-stale", str(file)) == 0
        warnings = capsys.readouterr().err
        assert await asyncio.to_thread(main, ["snapshot", "decode", str(file)]) == 0
        assert '"Key":"kept"' in capsys.readouterr().out
        return warnings

    async with AsyncExitStack() as first, AsyncExitStack() as second:
        a, _ = await site.pair(first, second)
        async with site.agent(
            "client", site.join("a"), acl=ACL | {"down_policy": "deny"}
        ) as client:
            await a.until("acl/token/self")
            weak = await a.token(operator="write", key=":write")
            await client.until("status/leader")
            await client.ok("PUT kv/kept")
            assert "Warning" not in await save(client)
            assert (await a.send(STALE)).headers["X-Consul-KnownLeader"] == "true"

            await lose_quorum(a, second)
            for agent in (a, client):
                assert "this is the state of the server a" in await save(agent)
                assert (await agent.send("GET snapshot")).text.startswith("No cluster leader")
                refused = (agent.status(STALE, token) for token in (weak, "unknown", ""))
                assert await asyncio.gather(*refused) == [403] * 3

    async with site.agent("a", "-server") as a:
        assert "this is the state of the server a" in await save(a)
        answer = await a.send("GET snapshot/consul?stale&version=1.8.4")
        assert (answer.status_code, answer.headers["X-Consul-KnownLeader"]) == (200, "false")
    assert verify(file)["Index"] > 0

    async with site.agent("a", "-server", acl={"enabled": False}) as a:
        assert await a.status(STALE, "") == 403


@pytest.mark.slow
async def test_an_empty_server_saves_nothing_and_a_client_asks_the_next(tmp_path: Path) -> None:
    site = Site(tmp_path)
    async with AsyncExitStack() as first, AsyncExitStack() as second:
        a, _ = await site.pair(first, second)
        await a.until("acl/token/self")
        await lose_quorum(a, second)
        async with (
            site.agent("empty", "-server", site.join("a")) as empty,
            site.agent(
                "client", site.join("a"), acl={"enabled": True, "tokens": {"agent_master": ROOT}}
            ) as client,
        ):
            answer = await empty.send(STALE)
            assert (answer.status_code, "has not received" in answer.text) == (500, True)
            await client.until(
                "agent/self", lambda it: int(it["Stats"]["consul"]["known_servers"]) >= 2
            )
            assert [await client.status(STALE) for _ in range(2)] == [200, 200]


@pytest.mark.slow
@pytest.mark.parametrize("down_policy", ["extend-cache", "allow"])
async def test_the_down_policy_of_a_secondary_datacenter_gives_no_snapshot(
    tmp_path: Path, down_policy: str
) -> None:
    site = Site(tmp_path)
    async with AsyncExitStack() as first, AsyncExitStack() as second:
        async with site.agent("primary", "-server", "-bootstrap") as primary:
            a, _ = await site.pair(
                first,
                second,
                f"-retry-join-wan=127.0.0.1:{primary.ports.serf_wan}",
                datacenter="dc2",
                primary_datacenter="dc1",
                acl=ACL | {"down_policy": down_policy, "tokens": {"agent": ROOT}},
            )
            await a.until("acl/token/self")
            await lose_quorum(a, second)
            assert await a.status(STALE) == 200
            assert await primary.status(f"{STALE}&dc=dc2") == 200
        assert [await a.status(STALE, token) for token in (ROOT, "unknown")] == [403, 403]
