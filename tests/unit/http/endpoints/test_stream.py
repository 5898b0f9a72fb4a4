"""A client of `/v1/stream` has the same state as ordinary reads return.

Random commands are applied in small batches. The client disconnects now and then, and resumes with
its last id.
"""

import asyncio
import os
import random
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from registry.client.event_stream import StreamEvent, read_events
from registry.errors import NoLeader
from registry.http.endpoints import stream
from registry.http.reads import ask
from registry.raft.messages import Entry, EntryKind
from registry.state import kv
from registry.state.base import Command, Query, ReadOptions, ReadResult
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.health import ServiceHealth
from registry.state.kv import KvDelete, KvDeleteTree, KvSet
from registry.state.machine import encode_command
from registry.state.recent_changes import RecentChanges
from registry.testing.api_server import make_facade
from registry.testing.consensus import InstantBackend
from registry.testing.handlers import Handlers
from registry.testing.plain_http import plain_client
from registry.values.catalog import Service
from support.agents.state import START_MS
from support.http_api.endpoints import TABLES
from support.http_api.mirror import Mirror
from support.inputs.random_commands import RandomCommands
from support.runs.seeds import is_random, seed_from

SEED = seed_from("REGISTRY_STREAM_SEED")
HISTORIES = int(os.environ.get("REGISTRY_STREAM_HISTORIES", "40" if is_random() else "8"))
COMMANDS_EACH = 150

#: Time limit for an expected event.
LIMIT_S = 10

#: Topic -> the URL that lists the same items, and the field with an item's name; "" for a single
#: item.
PLAIN = {
    "key:a/b": ("/v1/kv/a/b", "Key"),
    "prefix:": ("/v1/kv/?recurse", "Key"),
    "prefix:a/": ("/v1/kv/a/?recurse", "Key"),
    "names:a": ("/v1/kv/a?recurse", "Key"),
    "service:web": ("/v1/health/service/web", ""),
    "passing:web": ("/v1/health/services?service=web&passing", ""),
    "instances": ("/v1/health/services", "Service"),
    "services": ("/v1/internal/ui/services", "Name"),
    "node:n1": ("/v1/internal/ui/node/n1", ""),
    "nodes": ("/v1/internal/ui/nodes", "Node"),
    "checks": ("/v1/health/state/any", "Node"),
    "sessions": ("/v1/session/list", "Node"),
    "locks": ("/v1/kv/?recurse", "Session"),
}
#: Topics whose items are lists.
LISTS = {"checks", "instances", "sessions"}


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream, "MERGED_S", 0)
    monkeypatch.setattr(stream, "PAUSE_FACTOR", 0)


class Client:
    """Follows topics of one agent."""

    def __init__(self, backend: InstantBackend, *topics: str, api: Handlers | None = None) -> None:
        tables = TABLES
        self.api = api or Handlers(make_facade(backend=backend), *tables)
        self.mirror = Mirror()
        self._url = "/v1/stream?" + "&".join(f"topic={topic}" for topic in topics)
        self._pieces: AsyncIterator[bytes] | None = None

    async def connect(self, last_id: str = "") -> None:
        """Connect and read until the first "ready"."""
        headers = {"last-event-id": last_id or self.mirror.last_id}
        response = await self.api.request("GET", self._url, headers=headers)
        assert response.status == 200, response
        assert response.stream is not None
        self._pieces = response.stream
        await self.read_on()

    async def read_on(self) -> None:
        """Read until the next "ready"."""
        async with asyncio.timeout(LIMIT_S):
            while (await self.next_events())[-1].kind != "ready":
                pass

    async def next_events(self) -> list[StreamEvent]:
        """Read the events of the next part."""
        assert self._pieces is not None, "it is connected"
        events = list(read_events([await anext(self._pieces)]))
        for event in events:
            self.mirror.take(event)
        return events

    async def plain(self, topic: str) -> dict[str, Any]:
        """Return the items of a topic from an ordinary read."""
        url, member = PLAIN[topic]
        response = await self.api.request("GET", url)
        if response.status == 404:
            return {}
        assert response.status == 200, response
        found = msgspec.json.decode(b"".join(response.pieces or [response.body]))
        if not member:
            return {topic.partition(":")[2]: found} if found else {}
        if topic == "locks":
            return held_keys(found)
        items: dict[str, Any] = {}
        for item in found:
            named = item["Service"] if topic == "instances" else item
            name = named[member] if member == "Key" else named[member].lower()
            if topic in LISTS:
                items.setdefault(name, []).append(item)
            else:
                items[name] = item
            if topic.startswith("names:"):
                del item["Value"]
        return items


def held_keys(entries: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the locked keys of each session, in the format of the topic `locks`."""
    items: dict[str, Any] = {}
    for entry in entries:
        if session := entry.get("Session"):
            held = items.setdefault(session, {"Count": 0, "Keys": []})
            held["Count"] += 1
            held["Keys"].append(entry["Key"])
    return items


def apply(backend: InstantBackend, *commands: Command) -> None:
    """Apply the commands as one batch."""
    entries = [
        Entry(index, 1, EntryKind.COMMAND, encode_command(command))
        for index, command in enumerate(commands, backend.machine.applied_index + 1)
    ]
    backend.machine.apply(entries)


def begun[B: InstantBackend](made: B) -> B:
    """Return a backend whose log is not empty, as in every cluster with a leader."""
    made.machine.apply([Entry(10, 1, EntryKind.NOOP)])
    return made


@pytest.fixture
def backend() -> InstantBackend:
    return begun(InstantBackend())


@pytest.mark.parametrize("number", range(HISTORIES))
async def test_a_client_has_the_state_that_plain_reads_give(
    number: int, backend: InstantBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kv, "TREE_KEYS_MAX", 2)  # a larger tree is deleted as a whole
    rng = random.Random(f"{SEED} {number}")
    made = RandomCommands(rng, START_MS)
    client = Client(backend, *PLAIN)
    await client.connect()
    resets = client.mirror.resets
    assert resets == len(PLAIN)
    while (index := backend.machine.applied_index) < COMMANDS_EACH:
        commands = [made.draw(index + each) for each in range(1, rng.choice((2, 2, 5)))]
        apply(backend, *commands)
        if rng.random() < 0.3:
            await client.connect()
        for topic in PLAIN:
            expected = await client.plain(topic)
            while client.mirror.state[topic] != expected:
                try:
                    await client.read_on()
                except TimeoutError:
                    pytest.fail(
                        f"REGISTRY_STREAM_SEED={SEED}, {topic} after {commands}:\n"
                        f"{client.mirror.state[topic]}\nand not\n{expected}",
                        pytrace=False,
                    )


WEB = Register(node="n1", address="10.0.0.1", service=Service(id="web", name="web"))


async def test_a_change_of_one_of_200_services_reads_and_sends_only_that(
    backend: InstantBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [f"s{number}" for number in range(200)]
    apply(backend, *(Register(node="n1", address="a", service=Service(name=it)) for it in names))
    client = Client(backend, *(f"passing:{name}" for name in names))
    await client.connect()
    assert all(client.mirror.state[f"passing:{name}"] for name in names)
    monkeypatch.setattr(stream, "ask", asked := AsyncMock(wraps=ask))
    apply(backend, Deregister(node="n1", service_id="s7"))
    change, _ready = await client.next_events()
    assert change.data == {"Topic": "passing:s7", "Key": "s7", "Value": None}
    assert asked.await_count == 2  # the names that have changed, and that service


async def test_a_client_resumes_after_the_last_id(backend: InstantBackend) -> None:
    client = Client(backend, "prefix:a", "services", "nodes")
    apply(backend, KvSet(key=b"a"), KvSet(key=b"ab"), WEB)
    await client.connect()
    assert (client.mirror.resets, len(client.mirror.state["prefix:a"])) == (3, 2)
    apply(backend, KvDelete(key=b"a"), Deregister(node="n1"))
    await client.connect()
    assert client.mirror.resets == 3
    assert list(client.mirror.state["prefix:a"]) == ["ab"]
    assert (client.mirror.state["services"], client.mirror.state["nodes"]) == ({}, {})


@pytest.mark.parametrize("last_id", ["9", "12-c2", "999", "0"])
async def test_an_unknown_id_resets_all_topics(backend: InstantBackend, last_id: str) -> None:
    """An id that is too old, of another cluster, from the future, or missing."""
    apply(backend, KvSet(key=b"a"), KvSet(key=b"b"))
    backend.machine.recent = RecentChanges(11)
    client = Client(backend, "prefix:")
    await client.connect(last_id)
    assert client.mirror.resets == 1
    assert list(client.mirror.state["prefix:"]) == ["a", "b"]
    assert client.mirror.last_id == "12-c1"


async def test_a_client_may_start_with_the_current_state(backend: InstantBackend) -> None:
    client = Client(backend, "prefix:")
    apply(backend, KvSet(key=b"a"))
    await client.connect("now")
    assert client.mirror.state == {}
    apply(backend, KvSet(key=b"b"))
    await client.read_on()
    assert list(client.mirror.state["prefix:"]) == ["b"]


async def test_ids_are_never_0() -> None:
    """With id 0, a client would get everything again and never block."""
    client = Client(InstantBackend(), "services")
    await client.connect()
    assert client.mirror.last_id == "1-c1"


async def test_a_slow_client_gets_only_the_latest_state(backend: InstantBackend) -> None:
    client = Client(backend, "key:a")
    await client.connect()
    for number in range(1000):
        apply(backend, KvSet(key=b"a", value=b"%d" % number))
    await client.read_on()
    assert client.mirror.state["key:a"]["a"]["ModifyIndex"] == backend.machine.index


async def test_a_deleted_tree_resets_its_topics_only(
    backend: InstantBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kv, "TREE_KEYS_MAX", 1)
    apply(backend, *(KvSet(key=b"a/%d" % number) for number in range(9)), KvSet(key=b"b"))
    client = Client(backend, "prefix:a/", "prefix:b", "prefix:")
    await client.connect()
    apply(backend, KvDeleteTree(prefix=b"a/"))
    await client.read_on()
    assert client.mirror.resets == 5
    assert [list(items) for items in client.mirror.state.values()] == [[], ["b"], ["b"]]


async def test_keys_may_be_invalid_utf8(backend: InstantBackend) -> None:
    apply(backend, KvSet(key=b"\xff"))
    client = Client(backend, "prefix:")
    await client.connect()
    assert list(client.mirror.state["prefix:"]) == ["\ufffd"]
    apply(backend, KvSet(key=b"\xff", value=b"1"))
    await client.read_on()
    assert client.mirror.state["prefix:"]["\ufffd"]["Value"] == "MQ=="
    apply(backend, KvDelete(key=b"\xff"))
    await client.read_on()
    assert client.mirror.state["prefix:"] == {}


class LosesLeader(InstantBackend):
    """A backend that sometimes has no leader."""

    has_leader = True

    async def read(self, query: Query, options: ReadOptions, token: str = "") -> ReadResult:
        if not self.has_leader:
            raise NoLeader
        return await super().read(query, options)


async def test_a_problem_and_its_end_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream, "RETRY_S", 0)
    backend = begun(LosesLeader())
    client = Client(backend, "services")
    await client.connect()
    backend.has_leader = False
    apply(backend, WEB)
    assert [event.data for event in await client.next_events()] == [{"Text": "No cluster leader"}]
    backend.has_leader = True
    while not client.mirror.state["services"]:
        await client.read_on()
    assert client.mirror.resets == 1


class CountsReads(InstantBackend):
    """A backend that counts the reads of a service."""

    reads = 0

    async def read(self, query: Query, options: ReadOptions, token: str = "") -> ReadResult:
        self.reads += isinstance(query, ServiceHealth)
        return await super().read(query, options)


async def test_streams_share_their_reads() -> None:
    backend = begun(CountsReads())
    first = Client(backend, "service:web")
    clients = [first, *(Client(backend, "service:web", api=first.api) for _ in range(50))]
    for client in clients:
        await client.connect()
    backend.reads = 0
    async with asyncio.TaskGroup() as group:
        for client in clients:
            group.create_task(client.read_on())
        await asyncio.sleep(0.01)  # lets all clients block
        apply(backend, WEB)
    assert all(client.mirror.state["service:web"] for client in clients)
    assert backend.reads < 10


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("", "Missing topic: "),
        ("topic=service", "Unknown topic 'service': "),
        ("topic=services:web", "Unknown topic 'services:web': "),
        ("topic=key:", "Unknown topic 'key:': "),
        ("&".join(f"topic=key:{number}" for number in range(101)), "Too many topics: 100 at most"),
        pytest.param(
            "&".join(f"topic=service:{n}" for n in range(501)), "Too many services: 500", id="501"
        ),
        ("topic=nodes&index=x", "Invalid index"),
        ("topic=nodes&index=-1", "Invalid index"),
        ("topic=nodes&index=9223372036854775808", "Invalid index"),
    ],
)
async def test_invalid_requests(backend: InstantBackend, query: str, text: str) -> None:
    answer = await Client(backend).api.request("GET", f"/v1/stream?{query}")
    assert (answer.status, answer.body[: len(text)].decode()) == (400, text)


async def test_streams_end_when_the_server_drains(serve: Any) -> None:
    server = await serve()
    url = f"http://127.0.0.1:{server.port}/v1/stream?topic=services"
    async with plain_client() as session, session.stream("GET", url) as response:
        pieces = response.aiter_raw()
        while b"event: ready" not in await anext(pieces):
            pass
        async with asyncio.timeout(server.drain_s / 2):
            await server.drain()
        assert [piece async for piece in pieces] == [], "an orderly end"
