"""Builds servers that run without an agent."""

import asyncio
import random
from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from registry.agent.gossip.consul_servers import CONSUL_SERVERS
from registry.agent.plugin_calls import plugin_call_table
from registry.calls.credentials import KeysCall
from registry.hooks import ExternalLog
from registry.rpc.pool import RpcPoolSettings
from registry.server.build import build_server
from registry.server.cluster.reconcile import LocalServerFacts
from registry.server.extensions import server_hook
from registry.server.host import Host, ServerPlugins
from registry.server.peers.members import MemberPool
from registry.server.peers.network import NetworkSettings
from registry.server.server import Server
from registry.server.settings import ServerSettings
from registry.server.skipped_entries import log_failure
from registry.state.level import announced_level
from registry.state.machine import StateMachine
from registry.storage.store import Store
from registry.testing.api_server import shared_builtin_plugins
from registry.values.encryption.gossip_keys import PoolKeys
from registry.values.members import Member
from registry.values.telemetry.recorder import NullRecorder
from support.gossip.pool import DATACENTER, FakePool

#: For peers in one process. They close their sockets when they end, and are silent only in a stall.
LOCAL_POOL = RpcPoolSettings(ping_interval_s=0.1, silence_max_s=60)


class FakeGossip:
    """Implements `registry.server.host.Gossip` with the members of `pool`, and sends nothing."""

    def __init__(self, pool: MemberPool) -> None:
        self.pool = pool

    def members(self) -> Sequence[Member]:
        return self.pool.members()

    def has_started(self) -> bool:
        return True

    def reconnect(self, member: Member) -> None: ...

    async def force_leave(self, name: str) -> None:
        await self.pool.force_leave(name)

    async def change_keys(self, call: KeysCall) -> list[PoolKeys]:
        return []

    def is_answered(self) -> bool:
        return False

    def wan(self) -> None: ...
    def silence(self, is_silent: bool) -> None: ...
    def fire(self, name: str, payload: bytes) -> None: ...
    def announce_leader(self) -> None: ...


def attach(server: Server, pool: MemberPool) -> None:
    """Let a server of `server_without_agent` find the members of `pool`."""
    gossip = server.members.pool
    assert isinstance(gossip, FakeGossip)
    gossip.pool = pool
    for member in pool.members():
        server.member_changed(member)


def settings_of(
    name: str, server_id: str, address: str, pool: RpcPoolSettings | None = None, **more: Any
) -> ServerSettings:
    """The settings of a server that listens at "ip:port"."""
    host, _, port = address.rpartition(":")
    facts = LocalServerFacts(
        feature_level=announced_level(),
        node_id=server_id,
        node_name=name,
        address=host,
        datacenter=DATACENTER,
        server_port=int(port),
    )
    network = NetworkSettings(
        datacenter=DATACENTER,
        node_name=name,
        server_id=server_id,
        bind_host=host,
        port=int(port),
        advertise_host=host,
        pool=pool or RpcPoolSettings(),
    )
    return ServerSettings(facts=facts, foreign_servers=CONSUL_SERVERS, network=network, **more)


async def _open_no_log(engine: str, name: str) -> ExternalLog:
    raise AssertionError(f"this test has no log engine {engine}")


def server_without_agent(
    settings: ServerSettings, store: Store, rng: random.Random | None = None, **of_host: Any
) -> Server:
    """A server that is alone in its pool. `of_host` replaces fields of its `Host`."""
    done = asyncio.Event()
    done.set()
    host = Host(
        gossip=FakeGossip(FakePool(settings.facts.as_member())),
        plugins=ServerPlugins(),
        recorder=NullRecorder(),
        limit=lambda request, consistency, is_leader: None,
        show_record=msgspec.to_builtins,
        open_log=_open_no_log,
        other_engines=tuple,
        on_configuration=lambda configuration: None,
        on_failure=lambda cause: None,
        has_own_checks=done,
        has_tried_joins=done,
        replication_token=str,
        observer=None,
    )
    machine = StateMachine(store, report=log_failure)
    plugins = shared_builtin_plugins()
    of_features = {each.request: each.answer for each in plugins.call_handlers()}
    return build_server(
        settings,
        store,
        machine,
        replace(host, **of_host),
        calls={**of_features, **plugin_call_table(plugins)},
        extend=lambda parts: plugins.from_features(server_hook, parts),
        rng=rng,
    )
