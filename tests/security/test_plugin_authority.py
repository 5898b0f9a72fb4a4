"""Whose word counts for `context.api`: that of a server, but never that of a client agent."""

import asyncio
import uuid
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from registry.errors import PermissionDenied
from registry.plugin_api import Api, Rule
from registry.testing.in_process import agent_in_process
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES
from support.access.guarded import ROOT, Guarded, rules
from support.plugins.acting_plugin import EVERYTHING, ActingPlugin

pytestmark = pytest.mark.slow

CONFIGURATION = "/v1/operator/raft/configuration"


class Agents:
    """Agents in this process that deny by default, each with a plugin."""

    def __init__(self, stack: AsyncExitStack, root: Path) -> None:
        self._stack = stack
        self._root = root
        self._seeds: list[str] = []

    async def start(
        self, name: str, plugin: ActingPlugin, *arguments: str, http: bool = True, **tokens: str
    ) -> tuple[Guarded, Api]:
        ports = dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))
        config: dict[str, Any] = {
            "node_name": name,
            "primary_datacenter": "dc1",
            "ports": ports if http else ports | {"http": -1},
            "retry_join": self._seeds[:1],
            "performance": {"raft_multiplier": 3},
            "autopilot": {"server_stabilization_time": "0s"},
            "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
        }
        self._seeds.append(f"127.0.0.1:{ports['serf_lan']}")
        starting = agent_in_process(
            {"mine": plugin}, config=config, arguments=arguments, data_dir=self._root / name
        )
        return Guarded(await self._stack.enter_async_context(starting)), await plugin.api()

    async def leader(self) -> tuple[Guarded, Api]:
        plugin = ActingPlugin(*EVERYTHING)
        agent, api = await self.start("s1", plugin, "-server", "-bootstrap", master=ROOT)
        await agent.until("/v1/catalog/nodes")
        return agent, api


async def test_a_follower_needs_no_token_and_its_own_cannot_be_forged(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        agents = Agents(stack, tmp_path)
        leader, at_leader = await agents.leader()
        follower, api = await agents.start("s2", ActingPlugin(*EVERYTHING), "-server")
        changes = api.kv.get("a").watch()
        assert await anext(changes) is None  # it waits until the server has joined
        assert await at_leader.kv.put("a", b"1")
        assert [await anext(changes)] == await api.using(consistency="consistent").kv.list("")
        assert await api.kv.put("b", b"2")
        path = tmp_path / "backup.snap"
        path.write_bytes(b"".join([part async for part in api.snapshots.save()]))
        assert (await api.snapshots.verify(path)).index > 0

        peers = (await leader.ok(f"GET {CONFIGURATION}"))["Servers"]
        for server_id in (*(each["ID"] for each in peers), "unknown", ""):
            for agent in (leader, follower):
                for request in ("GET /v1/kv/a", "PUT /v1/kv/a", "GET /v1/snapshot"):
                    assert await agent.status(request, f"server:{server_id}:{'0' * 64}") == 403
        assert await api.kv.put("b", b"3")

        # The former leader now needs the confirmation, and a waiting watch moves with the lead.
        await leader.until(CONFIGURATION, lambda found: all(s["Voter"] for s in found["Servers"]))
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(anext(changes))
            await leader.ok("POST /v1/operator/raft/transfer-leader")
            assert await at_leader.kv.delete("a")
        assert waiting.result() is None


async def test_the_authority_of_a_server_ends_with_its_datacenter(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        agents = Agents(stack, tmp_path)
        primary, at_primary = await agents.leader()
        wan = (await primary.ok("GET /v1/agent/self"))["DebugConfig"]["SerfPortWAN"]
        arguments = "-server", "-bootstrap", "-datacenter=dc2", f"-retry-join-wan=127.0.0.1:{wan}"
        plugin = ActingPlugin(*EVERYTHING)
        _, api = await Agents(stack, tmp_path).start("t1", plugin, *arguments, replication=ROOT)
        await at_primary.kv.put("a", b"in dc1")
        assert await anext(api.kv.get("a").watch()) is None
        assert await api.kv.put("a", b"in dc2")
        await primary.until("/v1/catalog/datacenters", lambda names: len(names) == 2)
        there = api.using(datacenter="dc1")
        with pytest.raises(PermissionDenied):
            await anext(there.kv.get("a").watch())
        assert await there.using(token=ROOT).kv.list("") == await at_primary.kv.list("")


async def test_a_client_agent_has_the_declared_permissions_that_its_token_has(
    tmp_path: Path,
) -> None:
    async with AsyncExitStack() as stack:
        agents = Agents(stack, tmp_path)
        leader, at_leader = await agents.leader()
        token = str(uuid.uuid4())
        await leader.issue(rules(key="=both:write =granted:write"), SecretID=token)
        declared = (
            Rule("key", "write", "both"),
            Rule("key", "write", "declared"),
            Rule("acl", "write"),
        )
        # The setting is `acl.tokens.plugins`.
        _, api = await agents.start(
            "c1", ActingPlugin(*declared), http=False, agent=ROOT, plugins=token
        )
        changes = api.kv.list("").watch()
        assert await anext(changes) == []
        for key in ("declared", "granted"):
            await at_leader.kv.put(key, b"")
            with pytest.raises(PermissionDenied):
                await api.kv.put(key, b"")
        with pytest.raises(PermissionDenied):
            await anext(api.snapshots.save())
        assert await api.kv.put("both", b"")
        assert [each.key for each in await anext(changes)] == ["both"]
        permissions = await api.permissions()
        allowed = [
            permissions.allows("key", key, "write") for key in ("both", "declared", "granted")
        ]
        assert allowed == [True, False, False]


async def test_the_store_needs_a_permission_only_on_a_client_agent(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        agents = Agents(stack, tmp_path)
        on_server = ActingPlugin()
        on_client = ActingPlugin()
        leader, _ = await agents.start("s1", on_server, "-server", "-bootstrap", master=ROOT)
        await leader.until("/v1/catalog/nodes")
        assert await (await on_server.context()).store.put("a", b"1")
        token = await leader.token(key="_plugins/other/:write", operator="write")
        await agents.start("c1", on_client, agent=ROOT, plugins=token)
        store = (await on_client.context()).store
        with pytest.raises(PermissionDenied):
            await anext(store.list().watch())  # it waits until the agent has joined
        with pytest.raises(PermissionDenied):
            await store.get("a")
        await leader.change(token, key="_plugins/mine/:read")
        assert [each.value for each in await store.list()] == [b"1"]
        with pytest.raises(PermissionDenied):
            await store.delete("a")
        await leader.change(token, key="_plugins/mine/:write")
        assert await store.delete("a")
