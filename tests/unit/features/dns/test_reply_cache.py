"""Answers from the views of a server, as dnspython decodes them."""

import asyncio
import gc
import itertools
import random
import time
import weakref
from collections import Counter
from typing import Any
from unittest.mock import Mock

import dns.edns
import dns.flags
import dns.message
import pytest
from dns.rcode import Rcode

from registry.agent.views.local import LocalView, LocalViews
from registry.config.values import AgentConfig, DnsConfig
from registry.errors import NoLeader
from registry.features.dns import answerer, records, resolver
from registry.features.dns.answerer import Answerer
from registry.features.dns.messages import DnsRequest, read_question
from registry.plugins import Plugins
from registry.server.server import Server
from registry.state.catalog.commands import Register
from registry.state.catalog.health import ServiceHealth
from registry.testing.api_server import make_facade
from registry.values.catalog import Check, Service, Weights
from registry.values.telemetry.recorder import NullRecorder
from registry.values.text.durations import SECOND
from support.agents.servers import LocalCluster

pytestmark = pytest.mark.cluster(servers=1)

WEB = "web.service.consul."
COUNT = 12


async def write_instance(
    server: Server, number: int, status: str = "passing", address: str = ""
) -> None:
    tags = ("odd" if number % 2 else "even",)
    service = Service(
        id="web", name="web", port=80, tags=tags, address=address, weights=Weights(9, 2)
    )
    check = Check(check_id="c", name="c", status=status, service_id="web")
    node: dict[str, Any] = {"address": f"10.0.0.{number}", "node_meta": {"rack": "r1"}}
    await server.write(Register(node=f"n{number}", service=service, checks=(check,), **node))


@pytest.fixture
async def server(cluster: LocalCluster) -> Server:
    server = (await cluster.leader()).server
    for number in range(COUNT):
        await write_instance(server, number, address="" if number % 3 else f"10.1.0.{number}")
    return server


class Client:
    """Asks an agent that has views of its own, and counts the questions that need a lookup."""

    def __init__(
        self,
        server: Server,
        plugins: Plugins | None = None,
        view_bytes: int = 1 << 20,
        **given: Any,
    ) -> None:
        self.views = LocalViews(server, server.cache_validator, view_bytes, NullRecorder())
        config = AgentConfig(dns_config=DnsConfig(**given))
        self.agent = make_facade(backend=server, views=self.views, config=config, plugins=plugins)
        self.answerer = Answerer(self.agent)
        self.answerer._rng.seed(1)
        self.lookups = 0

    async def send(self, packet: bytes, *, over_tcp: bool = False) -> bytes:
        answer = self.answerer.answer(packet, ("127.0.0.1", 5353), over_tcp=over_tcp)
        if isinstance(answer, DnsRequest):
            self.lookups += 1
            answer = await self.answerer.look_up(answer)
        assert answer is not None
        return answer

    async def ask(
        self, name: str = WEB, rdtype: str = "A", *, over_tcp: bool = True, **more: Any
    ) -> dns.message.Message:
        query = dns.message.make_query(name, rdtype, **more)
        packet = await self.send(query.to_wire(), over_tcp=over_tcp)
        response = dns.message.from_wire(packet, one_rr_per_rrset=True)
        assert query.is_response(response)
        return response

    async def data(self, name: str = WEB, rdtype: str = "A") -> set[str]:
        return {each[0].to_text() for each in (await self.ask(name, rdtype)).answer}


def described(message: dns.message.Message) -> tuple[Any, ...]:
    sections = [sorted(map(str, each)) for each in message.sections]
    return message.flags, message.payload, message.options, sections


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The wall clock stands still, because SOA records show it."""
    now_s = [time.time()]
    monkeypatch.setattr(time, "time", lambda: now_s[0])
    return now_s


@pytest.mark.parametrize(
    "given",
    [{}, {"only_passing": True, "disable_compression": True, "service_ttl_ns": {"*": SECOND}}],
    ids=["usual", "configured"],
)
async def test_kept_replies_equal_those_of_the_leader(
    server: Server, given: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Spelling, transport and options differ from question to question."""
    rng = random.Random(1)
    client = Client(server, **given)
    strict = Client(server, allow_stale=False, **given)
    names = [WEB, f"odd.{WEB}", f"no.{WEB}", "_web._even.consul", "n1.node.consul"]
    questions = list(itertools.product(names, ["A", "AAAA", "SRV"]))
    for status in ("passing", "warning", "critical"):
        await write_instance(server, 1, status)
        for name, rdtype in questions * 2:
            spelled = "".join(rng.choice([each, each.upper()]) for each in name)
            cookie = dns.edns.GenericOption(dns.edns.OptionType.COOKIE, rng.randbytes(8))
            subnet = dns.edns.ECSOption(f"192.0.{rng.randrange(256)}.0", 24)
            options = {"options": [cookie, subnet], "payload": 4096, "over_tcp": False}
            more = rng.choice([options, {}])
            luck = itertools.repeat(rng.random())  # both draw the same addresses by weight
            for each in (client, strict):
                monkeypatch.setattr(each.answerer._rng, "random", luck.__next__)
            expected = await strict.ask(spelled, rdtype, **more)
            found = await client.ask(spelled, rdtype, **more)
            assert described(found) == described(expected)
            assert all(str(each.name).startswith(spelled) for each in found.answer)
    assert client.lookups <= 3 * len(questions)
    assert (strict.lookups, len(strict.views.table)) == (6 * len(questions), 0)
    assert len(client.views.table) == 3  # the service, the node, and the names with dots


async def test_a_write_shows_in_the_next_answer(server: Server) -> None:
    client = Client(server)
    for status, weight in {"passing": 9, "warning": 2}.items():
        await write_instance(server, 50, status)
        assert f"1 {weight} 80 n50.node.dc1.consul." in await client.data(WEB, "SRV")
    assert (await client.ask("new.service.consul")).rcode() == Rcode.NXDOMAIN
    await server.write(Register(node="x", address="10.2.0.1", service=Service(id="x", name="new")))
    assert await client.data("new.service.consul") == {"10.2.0.1"}


@pytest.mark.parametrize(
    ("given", "rdtype", "payload", "counts"),
    [({}, "A", 512, {3}), ({"a_record_limit": 2}, "A", 4096, {2}), ({}, "SRV", 560, {8, 9})],
    ids=["udp_answer_limit", "a_record_limit", "size"],
)
async def test_a_limited_answer_draws_fairly_from_all_instances(
    server: Server, given: dict[str, Any], rdtype: str, payload: int, counts: set[int]
) -> None:
    client = Client(server, **given)
    query = dns.message.make_query(WEB, rdtype, payload=payload).to_wire()
    packets = [await client.send(query) for _ in range(1200)]
    assert len(dns.message.from_wire(packets[0]).answer[0]) in counts
    start = 12 + len(WEB) + 1 + 4
    firsts = Counter(each[start : start + (16 if rdtype == "A" else 28)] for each in packets)
    assert (len(firsts), client.lookups) == (COUNT, 1)
    assert 60 < min(firsts.values()) <= max(firsts.values()) < 140


@pytest.mark.parametrize(
    ("given", "is_truncated"), [({}, True), ({"a_record_limit": 3}, False)], ids=["cut", "limit"]
)
async def test_tc_tells_whether_tcp_has_more(
    server: Server, given: dict[str, Any], is_truncated: bool
) -> None:
    client = Client(server, enable_truncate=True, **given)
    for _ in range(2):
        assert bool((await client.ask(over_tcp=False)).flags & dns.flags.TC) == is_truncated


async def test_a_service_too_large_for_a_pool_takes_turns_in_it(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resolver, "SRV_POOL_MAX", 5)
    client = Client(server)
    responses = [await client.ask(WEB, "SRV", over_tcp=False) for _ in range(58)]
    seen = {str(record) for each in responses for record in each.answer}
    assert (len(seen), client.lookups) == (COUNT, 10)
    assert len(await client.data(WEB, "SRV")) == COUNT  # TCP has room for more than the pool


async def test_a_service_too_large_for_a_view_gets_no_pool(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resolver, "SRV_POOL_MAX", COUNT - 1)
    client = Client(server, view_bytes=1000)
    await client.ask()  # the agent learns the size
    monkeypatch.setattr(records, "srv_record", encode := Mock(wraps=records.srv_record))
    response = await client.ask(WEB, "SRV", over_tcp=False)
    assert (len(response.answer), encode.call_count) == (3, 4)


async def test_questions_that_wait_together_share_one_pool(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(records, "srv_record", encode := Mock(wraps=records.srv_record))
    client = Client(server)
    packet = dns.message.make_query(WEB, "SRV").to_wire()
    request = read_question(packet, ("127.0.0.1", 5353), over_tcp=True)
    packets = await asyncio.gather(*(client.answerer.look_up(request) for _ in range(3)))
    assert [len(dns.message.from_wire(each).answer[0]) for each in packets] == [COUNT] * 3
    assert encode.call_count == COUNT


async def test_an_alias_follows_its_target(server: Server) -> None:
    client = Client(server)
    await server.write(Register(node="alias", address="n1.node.consul"))
    for address in ("10.3.0.1", "10.3.0.2"):
        await server.write(Register(node="n1", address=address))
        assert await client.data("alias.node.consul") == {"n1.node.consul.", address}


async def test_the_serial_of_a_negative_answer_follows_the_clock(
    server: Server, clock: list[float]
) -> None:
    client = Client(server)
    for step_s in (0, 0, 1):
        clock[0] += step_s
        assert (await client.ask(WEB, "AAAA")).authority[0][0].serial == int(clock[0])
    assert client.lookups == 1


async def test_a_reload_drops_the_replies(server: Server) -> None:
    client = Client(server)
    await client.ask()
    client.agent.config = AgentConfig(dns_config=DnsConfig(service_ttl_ns={"web": 9 * SECOND}))
    client.answerer.configure(client.agent)
    assert (await client.ask()).answer[0].ttl == 9


@pytest.mark.parametrize(
    ("given", "rcode"),
    [
        ({}, Rcode.NOERROR),
        ({"max_stale_ns": 61 * SECOND}, Rcode.NOERROR),
        ({"max_stale_ns": 59 * SECOND}, Rcode.SERVFAIL),
        ({"allow_stale": False}, Rcode.SERVFAIL),
        ({"allow_stale": False, "use_cache": True}, Rcode.NOERROR),
        ({"use_cache": True, "cache_max_age_ns": 59 * SECOND}, Rcode.SERVFAIL),
        ({"cache_max_age_ns": 59 * SECOND}, Rcode.NOERROR),
    ],
    ids=str,
)
async def test_how_long_views_answer_in_an_outage(
    server: Server, monkeypatch: pytest.MonkeyPatch, given: dict[str, Any], rcode: Rcode
) -> None:
    async def fail(*arguments: Any) -> None:
        raise NoLeader

    client = Client(server, **given)
    await client.ask()
    monkeypatch.setattr(LocalView, "age_s", 60.0)
    monkeypatch.setattr(server.reads, "read", fail)
    for name in (WEB, f"odd.{WEB}"):
        assert (await client.ask(name)).rcode() == rcode
    assert (await client.ask("other.service.consul")).rcode() == Rcode.SERVFAIL
    _, counters, _ = client.agent.metrics.cumulative()
    stale = counters["consul.dns.stale_queries", ()].total
    assert stale == (2 if rcode == Rcode.NOERROR else 0)


async def test_random_names_displace_no_view_and_fill_no_memory(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(answerer, "REPLY_BYTES_MAX", 20_000)
    client = Client(server)
    await client.ask()
    for number in range(120):
        for name in (f"x{number}.service.consul", f"x{number}.{WEB}"):
            await client.send(dns.message.make_query(name, "A").to_wire())
    assert client.views.find(ServiceHealth(name="web"), "")
    assert len(client.views.table) < 100
    assert 0 < len(client.answerer._replies.by_key) < 20


async def test_a_reply_does_not_keep_an_old_result_alive(server: Server) -> None:
    client = Client(server)
    await client.ask()
    old = weakref.ref((await client.views.open(ServiceHealth(name="web"), "")).result)
    await write_instance(server, 1, "warning")
    await client.ask(WEB, "SRV")
    gc.collect()
    assert old() is None


async def fill_views(client: Client) -> None:
    """Read as many applications do with `?cached`, each with its own token, until views drop."""
    tokens = [f"app{number}" for number in range(100)]
    for token in tokens:
        await client.views.open(ServiceHealth(name="web"), token)
    assert len(client.views.table) < len(tokens)


async def test_views_that_many_tokens_have_left_make_room_for_dns(server: Server) -> None:
    client = Client(server)
    await fill_views(client)
    names = [f"n{number}.node.consul" for number in range(COUNT)]
    for name in names * 5:
        assert await client.data(name)
    assert client.lookups == len(names)


async def test_many_tokens_do_not_displace_the_views_of_dns(server: Server) -> None:
    client = Client(server)
    await client.ask()
    await fill_views(client)
    assert len(await client.data()) == COUNT
    assert client.lookups == 1
