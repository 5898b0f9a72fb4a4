"""The work of a read is the sum of its request and its rows, not their product."""

from typing import Any
from urllib.parse import quote

import pytest

from registry.acl.permissions import ALL_PERMISSIONS, NO_PERMISSIONS, Permissions
from registry.errors import TooLarge
from registry.features.queries.definitions import Failover, PreparedQuery, ServiceQuery
from registry.features.queries.state import RunQuery
from registry.state.base import Query
from registry.state.catalog.commands import Register
from registry.state.catalog.health import AllHealth, ServiceHealth
from registry.state.catalog.queries import ServiceNodes
from registry.state.kv import KvSet
from registry.state.recent_changes import Followed
from registry.state.recent_queries import ChangedAfter
from registry.state.topics import TopicHub, kv_prefix_topic, kv_topic, kv_tree_topic
from registry.values.catalog import Check, Service
from support.access.guarded import Guarded
from support.agents.state import Replica
from support.timing.work import work_meter

ROWS = 200


def asking(count: int) -> list[Query[Any]]:
    """Queries with so many conditions, all of which each instance meets."""
    tags = ("Tag",) * count
    others = tuple(f"!{at}" for at in range(count))
    wanted = ServiceQuery(service="web", tags=tags + others, failover=Failover(datacenters=others))
    return [
        ServiceHealth(name="web", tags=tags),
        ServiceNodes(name="web", tags=tags),
        AllHealth(tags=tags),
        RunQuery(query=PreparedQuery(service=wanted)),
    ]


def test_tags_are_not_read_again_for_each_instance() -> None:
    replica = Replica()
    for at in range(ROWS):
        service = Service(id="web", name="web", tags=("tAG",))
        checks = (Check(check_id="c", status="passing", service_id="web"),)
        replica.apply(Register(node=f"n{at}", address="a", service=service, checks=checks))
    for few, many in zip(asking(1), asking(500), strict=True):
        with work_meter() as meter:
            with meter.measure() as little:
                replica.ask(few)
            with meter.measure() as much:
                found = replica.ask(many)
        assert len(getattr(found, "instances", found)) == ROWS
        assert much.calls < little.calls + 20 * 500, type(many)


@pytest.mark.parametrize("permissions", [NO_PERMISSIONS, ALL_PERMISSIONS], ids=["none", "all"])
def test_a_stream_s_prefixes_do_not_multiply_the_changes(permissions: Permissions) -> None:
    replica = Replica()
    replica.apply(KvSet(key=b"first", value=b""))
    index = replica.machine.index
    for at in range(ROWS):
        replica.machine.recent.note(frozenset({kv_tree_topic(b"tree/%d/" % at)}), index + 1)
        replica.apply(KvSet(key=b"key/%d" % at, value=b""))
    names = [b"key/7", b"tree/", b"tree/7/b", *(b"a" * (1 + at) for at in range(97))]
    query = ChangedAfter(index=index, parts=tuple(Followed("prefix", name) for name in names))
    with work_meter() as meter, meter.measure() as work:
        _, changed = query.find_as(permissions, replica.machine, "")
    assert work.calls < ROWS * len(names)
    keys = (*(b"key/%d" % at for at in range(79, 69, -1)), b"key/7")
    assert changed.parts == (keys if permissions is ALL_PERMISSIONS else (), None, None, *[()] * 97)


def test_a_server_limits_the_topics_of_an_agent_s_stream() -> None:
    query = ChangedAfter(index=1, parts=(Followed("prefix"),) * 101)
    with pytest.raises(TooLarge, match="100 topics"):
        query.find(Replica().machine, "")


def test_waiting_for_long_prefixes_does_not_slow_down_writes() -> None:
    class Key(bytes):
        slices = 0

        def __getitem__(self, part: Any) -> Any:
            Key.slices += 1
            return super().__getitem__(part)

    hub = TopicHub()
    long = hub.waiting(kv_prefix_topic(b"a" * length) for length in range(4, 2000))
    with long, hub.waiting([kv_prefix_topic(b"aaa")]) as same:
        hub.publish(frozenset({kv_topic(Key(b"aaa"))}))
        assert (same.event.is_set(), long.event.is_set()) == (True, False)
    assert Key.slices <= 4


async def test_explained_decisions_do_not_multiply_a_long_rule(agent: Guarded) -> None:
    rules = 'key "%s" { policy = "deny" }' % ("a" * 100_000)
    body = {"Rules": rules, "Requests": [{"Resource": "key", "Access": "write-tree"}] * 256}
    answer = await agent.send("POST acl/explain", "", body)
    assert len(answer.content) < 1 << 20
    assert answer.json()["Decisions"][255]["Rule"].endswith('aaa" { policy = "deny" }')


async def test_an_explanation_of_dns_repeats_no_long_tag(agent: Guarded) -> None:
    url = "GET internal/dns/explain?name=web&tag="
    assert [await agent.status(url + "t" * length) for length in (1024, 1025)] == [200, 413]


@pytest.mark.parametrize(
    "patterns",
    [["a{0,1000}" * 20], ["a{0,1000}a{0,1000}"] * 12, ["(?i)[%s]" % (r"\pL\PL" * 16)] * 50],
    ids=["repetitions", "repetitions-together", "classes-together"],
)
async def test_the_patterns_of_a_filter_share_their_limits(
    agent: Guarded, patterns: list[str]
) -> None:
    terms = [f"Node matches `{pattern}{at}`" for at, pattern in enumerate(patterns)]
    with work_meter() as meter, meter.measure() as work:
        status = await agent.status(f"GET catalog/nodes?filter={quote(' or '.join(terms))}", "")
    assert status == 400
    assert work.pattern_characters < 120


async def test_a_filter_is_refused_for_a_text_that_is_too_long_for_it(agent: Guarded) -> None:
    await agent.register("n", "web", Check={"Name": "c", "Output": "a" * 200_000})
    url = "GET health/node/n?filter="
    assert len(await agent.ok(url + quote("Output matches `^a*$`"))) == 1
    refused = await agent.send(url + quote("Output matches `(a?){1000}b`"))
    assert refused.status_code == 413
    assert refused.text.startswith("Too large: this regular expression can search")


#: Lists with a filter, and a text field of their items.
FILTERED = {
    "agent/services?": "Service",
    "agent/checks?": "Name",
    "agent/members?": "Name",
    "catalog/nodes?": "Node",
    "catalog/services?": "Node",
    "catalog/node/test-node?": "Service",
    "catalog/node-services/test-node?": "Service",
    "health/service/web?": "Node.Node",
    "health/service/web?prefer&": "Node.Node",
    "internal/ui/services?": "Node.Node",
}


async def test_a_costly_filter_is_not_applied_on_the_event_loop(agent: Guarded) -> None:
    body = {"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}
    await agent.ok("PUT agent/service/register", body=body)
    await agent.until("health/checks/web")
    for path, field in FILTERED.items():
        everything = await agent.ok(f"GET {path}")
        url = f"GET {path}filter=" + quote(f"{field} matches `(a?){{100}}`")
        with work_meter() as meter, meter.measure() as work:
            assert len(await agent.ok(url)) == len(everything)
        assert work.match_steps
        assert not work.matches_on_loop, path


@pytest.mark.parametrize("pattern", ["^HTTP.{0,200}OK", "^.{1,255}$|OK", "OK(.?){1000}"])
async def test_an_accepted_filter_can_search_the_longest_output(
    agent: Guarded, pattern: str
) -> None:
    check = {"Name": "long", "Status": "passing", "Output": "HTTP OK".ljust(4096, "x")}
    await agent.register("n1", "web", Check=check)
    found = await agent.ok("GET health/node/n1?filter=" + quote(f"Output matches `{pattern}`"))
    assert [each["Name"] for each in found] == ["long"]
