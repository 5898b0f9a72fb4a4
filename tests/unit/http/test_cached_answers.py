"""A server and a client agent answer like an agent that keeps nothing, over HTTP and DNS.

Data and permissions change at random. The test uses only the ports of the agents, so it holds for
any design of the caches.
"""

import asyncio
import random
import uuid
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import dns.asyncquery
import dns.message
import pytest

from registry.agent.views.remote import RemoteView
from registry.server.reads.read_runner import Reads
from registry.state.base import Query, ReadOptions, ReadResult
from support.access.configured import override, release
from support.access.guarded import ACL, ROOT, Guarded, guarded_agent
from support.runs.seeds import seed_from
from support.timing.waiting import until

SEED = seed_from("REGISTRY_CACHE_SEED")

SERVICES = ("web", "db")
NODES = ("n0", "n1", "n2")
#: The keys whose rules also guard these scopes of the configuration.
KEYS = ("config/web/default/host", "config/web/profile/prod/host")
SCOPES = ({}, {"Profile": "prod"})
NAME = "config/web/default/name"
#: The first one is also the token of DNS.
TOKENS = tuple(str(uuid.UUID(int=number << 120)) for number in (1, 2))


class Question(NamedTuple):
    """A path of the API with the parameters that allow a kept answer, or a DNS name and a type."""

    target: str
    how: str = ""
    #: Whether a client agent must have each write that was acknowledged. A server always must.
    is_current: bool = False


BLOCKING = "stale&index=1&wait=1ms"
QUESTIONS = [
    Question("health/service/web?", "cached"),
    Question("health/service/db?passing", BLOCKING),
    Question("health/service/web?prefer", BLOCKING),
    Question("health/service/db?", "index=1&wait=1ms", is_current=True),
    Question("health/services?service=web&service=db&passing", "cached"),
    Question("catalog/services?", "cached"),
    Question("catalog/node/n1?", BLOCKING),
    Question("catalog/node-services/n2?", is_current=True),
    Question("kv/config/?recurse", BLOCKING),
    Question("appconfig/web?", is_current=True),
    Question("appconfig/web?profile=prod&format=env", "stale"),
    Question("appconfig/web?instance=one", is_current=True),
    Question("appconfig/web?instance=one&format=yaml", "index=1&wait=1ms"),
    Question("query/web/execute?", is_current=True),
    Question("query/web/execute?", "cached"),
    Question("web.service.consul", "A"),
    Question("a.db.service.consul", "SRV"),
    Question("1.0.0.10.in-addr.arpa", "PTR"),
    Question("n1.node.consul", "A"),
    Question("web.query.consul", "SRV"),
]


async def answer(agent: Guarded, question: Question, token: str, *, is_plain: bool = False) -> Any:
    """The parts of an answer that depend neither on chance nor on the agent that gives it."""
    if question.target.endswith((".consul", ".arpa")):
        query = dns.message.make_query(question.target, question.how)
        reply = await dns.asyncquery.tcp(query, "127.0.0.1", 30, agent.ports.dns)
        return reply.rcode(), sorted(str(each) for records in reply.answer for each in records)
    how = "" if is_plain else question.how
    response = await agent.send(f"GET {question.target}&pretty=false&{how}", token)
    if response.status_code != 200:
        return response.status_code
    filtered = response.headers.get("X-Consul-Results-Filtered-By-ACLs")
    if "execute" in question.target:
        return filtered, sorted(map(str, response.json()["Nodes"]))
    return filtered, response.headers.get("ETag"), response.text


class Scene:
    def __init__(self, server: Guarded, client: Guarded, plain: Guarded) -> None:
        self.server = server
        self.client = client
        self.plain = plain
        self.rng = random.Random(SEED)
        self.name = ""
        self._policies: dict[str, str] = {}
        self._hidden: dict[str, str] = {}  # by token; a deleted one is missing

    async def fill(self) -> None:
        for token in TOKENS:
            policy = await self.server.ok("PUT acl/policy", body={"Name": token})
            self._policies[token] = policy["ID"]
            await self.hide(token, 'node "none"')
        for node in NODES:
            await self.register(node, "web", "passing")
        await self.change_name()
        await self.put("config/web/profile/prod/port", "1")
        await self.server.ok("POST query", body={"Name": "web", "Service": {"Service": "web"}})

    async def put(self, key: str, value: str) -> None:
        http = self.server.agent.http
        assert (await http.put(f"/v1/kv/{key}?token={ROOT}", content=value)).is_success

    async def register(self, node: str, service: str, status: str) -> None:
        rng = self.rng
        await self.server.register(
            node,
            service,
            Address=f"10.0.{rng.randrange(2)}.{NODES.index(node)}",
            Service={"Service": service, "Tags": rng.sample("ab", 1), "Port": rng.randrange(1, 99)},
            Check={"Name": service, "ServiceID": service, "Status": status},
        )

    async def hide(self, token: str, what: str) -> None:
        kinds = "node", "service", "key", "query"
        rules = [f'{kind}_prefix "" {{ policy = "read" }}' for kind in kinds]
        policy = {"Name": token, "Rules": "\n".join([*rules, f'{what} {{ policy = "deny" }}'])}
        await self.server.ok(f"PUT acl/policy/{self._policies[token]}", body=policy)
        if token not in self._hidden:
            body = {"AccessorID": f"a{token[1:]}", "SecretID": token, "Policies": [{"Name": token}]}
            await self.server.ok("PUT acl/token", body=body)
        self._hidden[token] = what

    # Changes

    async def change_catalog(self) -> None:
        node = self.rng.choice(NODES)
        service = self.rng.choice(SERVICES)
        if status := self.rng.choice(("passing", "passing", "critical", "")):
            await self.register(node, service, status)
        else:
            await self.server.ok("PUT catalog/deregister", body={"Node": node})

    async def change_layer(self) -> None:
        key, scope = self.rng.choice(list(zip(KEYS, SCOPES, strict=True)))
        if value := self.rng.choice(("", "x", "y")):
            await self.put(key, value)
            await override(self.server, "host", value, **scope)
        elif await self.server.status(f"GET kv/{key}") == 200:
            await self.server.ok(f"DELETE kv/{key}")
            unset = {"Application": "web", "Name": "host", **scope}
            await self.server.ok("PUT release/apply", body={"Unset": [unset], "Now": True})

    async def change_name(self) -> None:
        self.name = f"name{self.rng.randrange(10**9)}"
        files = {"web/default.yaml": f"name: {self.name}\nport: 0", "web/prod.yaml": "port: 1"}
        await release(self.server, files, Now=True)

    async def change_policies(self) -> None:
        choices = ['node "n0"', 'node "n1"', 'service "web"', f'key "{NAME}"', f'key "{KEYS[1]}"']
        for token in TOKENS:
            others = [each for each in choices if each != self._hidden.get(token)]
            await self.hide(token, self.rng.choice(others))

    async def revoke(self) -> None:
        if self._hidden.pop(token := self.rng.choice(TOKENS), None):
            await self.server.ok(f"DELETE acl/token/a{token[1:]}")

    async def compare(self, question: Question, token: str) -> None:
        expected = await answer(self.plain, question, token, is_plain=True)
        if question.target.startswith("appconfig") and expected != 403:
            assert self.name in expected[2]  # no setting turns off the store of renderings

        async def has_arrived() -> bool:
            return await answer(self.client, question, token) == expected

        if not question.is_current:
            await until(has_arrived, f"{SEED=} {question} {token}")
        for agent in (self.server, self.server, self.client, self.client):
            assert await answer(agent, question, token) == expected, (f"{SEED=}", question, token)


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncIterator[Scene]:
    acl = {**ACL, "tokens": {"master": ROOT, "agent": ROOT, "dns": TOKENS[0]}}
    keeping: dict[str, Any] = {"dns_config": {"use_cache": True, "cache_max_age": "1h"}}
    keeping_nothing = {
        "dns_config": {"allow_stale": False},
        "performance": {"view_cache_mb": 0, "response_cache_mb": 0},
    }
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(guarded_agent(acl=acl, **keeping))
        clients = []
        for name, settings in {"client": keeping, "plain": keeping_nothing}.items():
            join = [f"127.0.0.1:{server.ports.serf_lan}"]
            given = {"acl": acl, "node_name": name, "retry_join": join, **settings}
            started = guarded_agent(None, (), tmp_path / name, disable_coordinates=True, **given)
            clients.append(await stack.enter_async_context(started))
            await until(clients[-1].is_ready)
        yield Scene(server, *clients)


@pytest.mark.parametrize("age_s", [0, 3])
async def test_a_default_read_of_a_configuration_has_the_last_write(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, age_s: int
) -> None:
    """The server pauses between the updates of a view, so the client agent's view lags.

    After a freeze of the agent, a view also has an age, although the leader is there.
    """
    monkeypatch.setattr(RemoteView, "_unconfirmed_s", lambda view: age_s)
    for name in ("PAUSE_S_MIN", "PAUSE_S_MAX"):
        monkeypatch.setattr(f"registry.server.views.results.{name}", 0.5)
    await scene.fill()
    for _ in range(4):
        await scene.change_name()
        await scene.compare(Question("appconfig/web?", is_current=True), TOKENS[0])


async def test_a_default_read_of_a_configuration_waits_for_a_slow_leader(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The view has contact with the leader, so the delay is no outage."""
    await scene.fill()
    await scene.client.send("GET appconfig/web", TOKENS[0])
    read = Reads.read

    async def slow(reads: Reads, query: Query, options: ReadOptions, token: str = "") -> ReadResult:
        if options.mode == "default" and query.cache_policy and query.cache_policy.outlasts_servers:
            await asyncio.sleep(0.2)
        return await read(reads, query, options, token)

    monkeypatch.setattr(Reads, "read", slow)
    monkeypatch.setattr("registry.agent.reads._LEADER_WAIT_S", 0.01)
    response = await scene.client.send("GET appconfig/web", TOKENS[0])
    assert response.headers["X-Consul-KnownLeader"] == "true"
    assert response.headers["X-Consul-LastContact"] == "0"


async def test_a_default_read_of_a_configuration_waits_once_for_a_silent_leader(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    await scene.fill()
    read = Reads.read
    now_s = asyncio.get_running_loop().time
    is_silent = False

    async def held(reads: Reads, query: Query, options: ReadOptions, token: str = "") -> ReadResult:
        if is_silent and query.cache_policy and query.cache_policy.outlasts_servers:
            await asyncio.Event().wait()
        return await read(reads, query, options, token)

    async def get() -> tuple[float, str]:
        began_s = now_s()
        response = await scene.client.send("GET appconfig/web", TOKENS[0])
        assert scene.name in response.text
        return now_s() - began_s, response.headers["X-Consul-LastContact"]

    monkeypatch.setattr(Reads, "read", held)
    assert (await get())[1] == "0"
    is_silent = True
    monkeypatch.setattr(RemoteView, "_unconfirmed_s", lambda view: 60)
    waited_s, age_ms = await get()
    assert 0.9 < waited_s < 5
    assert int(age_ms) >= 1000
    assert min([(await get())[0] for _ in range(3)]) < 0.9
    is_silent = False
    await scene.change_name()

    async def has_asked() -> bool:
        response = await scene.client.send("GET appconfig/web", TOKENS[0])
        return response.headers["X-Consul-LastContact"] == "0" and scene.name in response.text

    await until(has_asked, "the leader answers, although the view still has its age")


async def test_the_view_of_a_query_follows_the_token_of_that_query(scene: Scene) -> None:
    await scene.fill()
    query = {"Name": "own", "Service": {"Service": "web"}}
    path = "query/" + (await scene.server.ok("POST query", body=query))["ID"]
    question = Question("query/own/execute?", "cached")
    seen = []
    for change in (
        partial(scene.hide, TOKENS[0], 'service "web"'),
        partial(scene.server.send, f"PUT {path}", body={**query, "Token": TOKENS[1]}),
        partial(scene.hide, TOKENS[1], 'node "n1"'),
        partial(scene.server.send, f"PUT {path}", body=query),
        partial(scene.server.send, f"PUT {path}", body={**query, "Token": TOKENS[1]}),
        partial(scene.server.send, f"DELETE acl/token/a{TOKENS[1][1:]}"),
    ):
        await change()
        await scene.compare(question, TOKENS[0])
        found = await answer(scene.plain, question, TOKENS[0], is_plain=True)
        seen.append(found if found == 403 else len(found[1]))
    assert seen == [0, 3, 2, 0, 2, 403]


@pytest.mark.parametrize("rounds", [1, pytest.param(5, marks=pytest.mark.slow)])
async def test_cached_answers_equal_plain_ones(scene: Scene, rounds: int) -> None:
    await scene.fill()
    changes = [scene.change_layer, scene.change_name, scene.change_policies, scene.revoke]
    changes += [scene.change_catalog] * 2
    for change in [scene.change_name, *scene.rng.sample(changes * rounds, len(changes) * rounds)]:
        await change()
        for question in QUESTIONS:
            for token in TOKENS[:1] if question.target.endswith((".consul", ".arpa")) else TOKENS:
                await scene.compare(question, token)
