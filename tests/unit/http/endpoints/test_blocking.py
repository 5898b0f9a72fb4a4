"""A blocked request returns when the response of its endpoint has changed.

Clients block on all endpoints while random commands are applied one by one.
`tests/unit/state/test_watchers.py` tests the queries themselves. This test finds endpoints that
show more than their query watches.
"""

import asyncio
import os
import random
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from registry.http.dispatch.routing import Router
from registry.http.requests.params import INDEX
from registry.raft.messages import Entry, EntryKind
from registry.state.base import Command
from registry.state.indexes import APPLIED
from registry.state.machine import encode_command
from registry.testing.api_server import make_facade
from registry.testing.consensus import InstantBackend
from registry.testing.handlers import Handlers, header
from support.agents.state import START_MS
from support.http_api.endpoints import TABLES
from support.inputs.random_commands import NODE_IDS, RandomCommands, query_id, session_id
from support.runs.seeds import is_random, seed_from

SEED = seed_from("REGISTRY_BLOCKING_SEED")
HISTORIES = int(os.environ.get("REGISTRY_BLOCKING_HISTORIES", "16" if is_random() else "6"))
COMMANDS_EACH = 80

#: Iterations of the event loop after which a request that does not block has its response.
ITERATIONS = 20

#: URLs for each endpoint with `?index=`. A new endpoint needs a line here.
URLS: dict[str, tuple[str, ...]] = {
    "/v1/appconfig/{app}": (
        "/v1/appconfig/web?masked",
        "/v1/appconfig/web?instance=s1&node=n1&masked",
    ),
    "/v1/catalog/connect/{service}": ("/v1/catalog/connect/web",),
    "/v1/catalog/node-services/{node}": ("/v1/catalog/node-services/n1",),
    "/v1/catalog/node/{node}": (
        "/v1/catalog/node/n1",
        "/v1/catalog/node/aa",
        f"/v1/catalog/node/{NODE_IDS[0]}",
        "/v1/catalog/node/n1?filter=Port==80",
    ),
    "/v1/catalog/nodes": ("/v1/catalog/nodes?node-meta=rack:1", "/v1/catalog/nodes?filter=ID!=a"),
    "/v1/catalog/service/{service}": (
        "/v1/catalog/service/web",
        "/v1/catalog/service/web?filter=ServicePort==80&tag=v1",
    ),
    "/v1/catalog/services": ("/v1/catalog/services", "/v1/catalog/services?node-meta=rack:1"),
    "/v1/config/{kind}": ("/v1/config/ingress-gateway",),
    "/v1/config/{kind}/{name}": ("/v1/config/ingress-gateway/gateway",),
    "/v1/coordinate/node/{node}": ("/v1/coordinate/node/n1",),
    "/v1/coordinate/nodes": ("/v1/coordinate/nodes",),
    "/v1/health/checks/{service}": ("/v1/health/checks/web?node-meta=rack:1",),
    "/v1/health/connect/{service}": ("/v1/health/connect/web?passing",),
    "/v1/health/node/{node}": ("/v1/health/node/n1",),
    "/v1/health/service/{service}": (
        "/v1/health/service/web?passing&tag=v1",
        "/v1/health/service/web?filter=Service.Port==80",
    ),
    "/v1/health/services": ("/v1/health/services", "/v1/health/services?service=web&passing"),
    "/v1/health/state/{state}": ("/v1/health/state/any", "/v1/health/state/critical"),
    "/v1/internal/ui/node/{node}": ("/v1/internal/ui/node/n1",),
    "/v1/internal/ui/nodes": ("/v1/internal/ui/nodes",),
    "/v1/internal/ui/instances": ("/v1/internal/ui/instances",),
    "/v1/internal/ui/services": ("/v1/internal/ui/services",),
    "/v1/kv/": ("/v1/kv/?recurse", "/v1/kv/?keys"),
    "/v1/kv/_appconfig/{path}": ("/v1/kv/_appconfig/web/default/-/keys/?recurse",),
    "/v1/kv/{key}": (
        "/v1/kv/a",
        "/v1/kv/a?raw",
        "/v1/kv/a/?recurse",
        "/v1/kv/a/?keys&separator=/",
    ),
    "/v1/operator/usage": ("/v1/operator/usage",),
    "/v1/drains": ("/v1/drains",),
    "/v1/weights": ("/v1/weights",),
    "/v1/query": ("/v1/query",),
    "/v1/query/{id}": (f"/v1/query/{query_id(1)}",),
    "/v1/release/rollout/{app}": ("/v1/release/rollout/web", "/v1/release/rollout/web?release=2"),
    "/v1/release/state/{number}": ("/v1/release/state/1", "/v1/release/state/2"),
    "/v1/release/repositories": ("/v1/release/repositories",),
    "/v1/release/applications": ("/v1/release/applications",),
    "/v1/release/commits": ("/v1/release/commits",),
    "/v1/release/files/{app}": ("/v1/release/files/web",),
    "/v1/release/list": ("/v1/release/list",),
    "/v1/release/overrides/{app}": ("/v1/release/overrides/web",),
    "/v1/release/status/{app}": ("/v1/release/status/web",),
    "/v1/session/info/{session}": (f"/v1/session/info/{session_id(1)}",),
    "/v1/session/list": ("/v1/session/list",),
    "/v1/session/node/{node}": ("/v1/session/node/n1",),
    "/v1/timeline": ("/v1/timeline?kind=check,service,leader",),
}

#: Endpoints that validate `?index=` but never block.
NEVER_WAIT = {
    "/v1/internal/ui/health/nodes",
    "/v1/internal/ui/health/services",
    "/v1/internal/ui/health/triage",
    "/v1/internal/ui/times",
    "/v1/operator/autopilot/configuration",
    "/v1/operator/autopilot/health",
    "/v1/operator/autopilot/state",
    "/v1/operator/log",
    "/v1/operator/raft/configuration",
    "/v1/query/{name}/execute",
    "/v1/query/{name}/explain",
    "/v1/release/diff/{number}",
    "/v1/release/info/{number}",
    "/v1/status/leader",
    "/v1/status/peers",
    "/v1/timeline/checks",
}
#: Endpoints that watch the agent's own state, not the replicated state. Tested with the agent.
OF_THE_AGENT = {"/v1/agent/service/{service}", "/v1/event/list"}
#: These exist only with `auto_encrypt`, and `test_auto_encrypt.py` shows that they wait.
OF_THE_AUTHORITY = {"/v1/connect/ca/roots", "/v1/agent/connect/ca/roots"}
#: `test_freeze.py` shows that it waits.
OF_THE_FREEZE = {"/v1/operator/freeze"}


def endpoints_with_index() -> Iterator[str]:
    for endpoint in Router(TABLES).endpoints():
        for operation in endpoint.operations.get("GET", ()):
            if INDEX in operation.parameters:
                yield endpoint.pattern + operation.path_template()


def test_every_blocking_endpoint_is_covered() -> None:
    # Those of access control show only the result of their query, which `test_watchers.py` covers.
    found = {each for each in endpoints_with_index() if not each.startswith("/v1/acl/")}
    assert found == set(URLS) | NEVER_WAIT | OF_THE_AGENT | OF_THE_AUTHORITY | OF_THE_FREEZE


class Answer(NamedTuple):
    shown: tuple[int, bytes]
    index: int


class Client:
    """Polls one URL. Each request blocks on the last index."""

    def __init__(self, api: Handlers, group: asyncio.TaskGroup, url: str) -> None:
        self._api = api
        self._group = group
        self.url = url

    async def begin(self) -> None:
        self.known = await self.ask()
        self.next = self._wait()

    async def ask(self, more: str = "") -> Answer:
        joint = "&" if "?" in self.url else "?"
        response = await self._api.request("GET", self.url + joint + more)
        assert response.status in (200, 404), response
        index = header(response, "X-Consul-Index")
        assert index is not None
        return Answer((response.status, response.body), int(index))

    def _wait(self) -> asyncio.Task[Answer]:
        return self._group.create_task(self.ask(f"index={self.known.index}&wait=10m"))

    async def next_error(self) -> str:
        """Return the error after a change, or "". Then block for the next change."""
        before, self.known = self.known, await self.ask()
        if self.known.shown != before.shown and not self.next.done():
            await asyncio.wait([self.next], timeout=5)  # a summary is made in another thread
        has_returned = self.next.done()
        if has_returned:
            self.next = self._wait()
        if self.known.shown == before.shown:
            return ""
        if not has_returned:
            return f"{self.url} has changed, but its client still waits"
        if self.known.index <= before.index:
            return f"{self.url} has changed, but not its index {before.index}"
        return ""


async def settle() -> None:
    for _ in range(ITERATIONS):
        await asyncio.sleep(0)


async def first_errors(commands: list[Command]) -> list[str]:
    """Apply commands until one causes errors. Return the errors and the command."""
    backend = InstantBackend()
    backend.machine.apply([Entry(10, 1, EntryKind.NOOP)])
    api = Handlers(make_facade(backend=backend), *TABLES)
    errors = []
    async with asyncio.TaskGroup() as group:
        clients = [Client(api, group, url) for urls in URLS.values() for url in urls]
        for client in clients:
            await client.begin()
        for index, command in enumerate(commands, 11):
            await settle()
            before = set(backend.machine.reader.scan(b""))
            backend.machine.apply([Entry(index, 1, EntryKind.COMMAND, encode_command(command))])
            if {key for key, _ in before ^ set(backend.machine.reader.scan(b""))} == {APPLIED}:
                continue  # about half of the commands are refused or change nothing
            await settle()
            if errors := [error for client in clients if (error := await client.next_error())]:
                errors.append(f"after command {index - 10}: {command}")
                break
        for client in clients:
            client.next.cancel()
    return errors


@pytest.mark.parametrize("number", range(HISTORIES))
async def test_every_change_wakes_blocked_clients(number: int) -> None:
    made = RandomCommands(random.Random(f"{SEED} {number}"), START_MS)
    commands = [made.draw(index) for index in range(11, 11 + COMMANDS_EACH)]
    if errors := await first_errors(commands):
        pytest.fail("\n".join([*errors, f"REGISTRY_BLOCKING_SEED={SEED}"]), pytrace=False)
