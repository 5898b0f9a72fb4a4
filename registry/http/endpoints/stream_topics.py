"""The topics of `/v1/stream`: the queries that read them, and the JSON of their items.

An item is, for example, a key, a service or a node. Its value has the same format as in the
endpoint that lists these items, so a client can start with a normal GET and then follow the stream.
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from registry.http import subjects
from registry.http.api import ApiRequest, encode_json
from registry.http.endpoints.kv import entry_json, key_json
from registry.http.endpoints.session import session_object
from registry.http.schemas.catalog_objects import check_object, instance_object
from registry.http.schemas.overviews import node_object, summary_object
from registry.state import recent_changes
from registry.state.base import Query
from registry.state.catalog.health import (
    ANY_STATE,
    AllHealth,
    ChecksInState,
    NodeChecks,
    NodeHealth,
    ServiceHealth,
)
from registry.state.catalog.records import fold
from registry.state.catalog.sources import NodeOverview
from registry.state.catalog.summaries import ServiceSummary, SumUpServices
from registry.state.key_listings import KvList
from registry.state.kv import KvGet, KvPair
from registry.state.lock_commands import Held, HeldLocks
from registry.state.sessions import SessionList, SessionsOfNode
from registry.values.catalog import SERVERS_SERVICE_ID, is_maintenance_id
from registry.values.health.traffic import locality_of
from registry.values.steering import is_drain

#: Key and value of an item, both as JSON.
Item = tuple[bytes, bytes]

#: Converts the rows of a query to items.
TopicView = Callable[[Iterable[Any]], Iterator[Item]]


#: Reads an append-only list: the items after an index, or the latest items for None. It yields each
#: item with its index. Writing an item must touch `registry.state.topics.feed_topic`.
Feed = Callable[[ApiRequest, int | None], AsyncIterator[tuple[int, Item]]]


class TopicKind(NamedTuple):
    """A kind of topic. The query `everything` reads all its items, and `one` a single item."""

    followed: recent_changes.RecentKind
    everything: Callable[[str], Query]
    one: Callable[[str], Query]
    show: TopicView
    subjects_of: Callable[[str], list[subjects.Subject]]


def _show_entries(rows: Iterable[KvPair]) -> Iterator[Item]:
    return ((key_json(key), entry_json(key, entry)) for key, entry in rows)


def _show_names(rows: Iterable[KvPair]) -> Iterator[Item]:
    return ((key_json(key), entry_json(key, entry, with_value=False)) for key, entry in rows)


def _show_summaries(rows: Iterable[ServiceSummary]) -> Iterator[Item]:
    return ((encode_json(fold(row.name)), encode_json(summary_object(row))) for row in rows)


def _show_nodes(rows: Iterable[NodeOverview]) -> Iterator[Item]:
    return ((encode_json(fold(row.node.node)), encode_json(node_object(row))) for row in rows)


def _show_node_summaries(rows: Iterable[NodeOverview]) -> Iterator[Item]:
    """Yield a short summary of each node: its own checks, and how many services it has."""
    for row in rows:
        failing = {check.service_id for check in row.checks if check.status != "passing"}
        failing -= {check.service_id for check in row.checks if is_maintenance_id(check.check_id)}
        summary = {
            "Node": row.node.node,
            "Address": row.node.address,
            "Meta": row.node.meta,
            "Zone": locality_of(row.node).zone,
            "Checks": [check_object(check) for check in row.checks if not check.service_id],
            "IsServer": any(service.id == SERVERS_SERVICE_ID for service in row.services),
            "ServiceCount": len(row.services),
            "FailingCount": len(failing - {""}),
            "DrainedCount": len({check.service_id for check in row.checks if is_drain(check)}),
        }
        yield encode_json(fold(row.node.node)), encode_json(summary)


def _show_locks(rows: Iterable[Held]) -> Iterator[Item]:
    for held in rows:
        keys = b",".join(map(key_json, held.keys))
        yield encode_json(held.session), b'{"Count":%d,"Keys":[%b]}' % (held.count, keys)


def _lists[Row](name: Callable[[Row], str], show: Callable[[Row], object]) -> TopicView:
    """Return a function that groups rows by `name`, and yields each group as one JSON list."""

    def show_lists(rows: Iterable[Row]) -> Iterator[Item]:
        lists: defaultdict[str, list[bytes]] = defaultdict(list)
        for row in rows:
            lists[fold(name(row))].append(encode_json(show(row)))
        for key, values in lists.items():
            yield encode_json(key), b"[%b]" % b",".join(values)

    return show_lists


def _key(name: str) -> Query:
    return KvGet(key=name.encode("utf-8", "surrogateescape"))  # may be invalid UTF-8


def _keys(name: str) -> Query:
    return KvList(prefix=name.encode())


def _service(name: str) -> Query:
    return ServiceHealth(name=name)


def _passing(name: str) -> Query:
    return ServiceHealth(name=name, passing_only=True)


def _node(name: str) -> Query:
    return NodeHealth(node=name)


_show_instances = _lists(lambda row: row.service.name, instance_object)

#: Topics with a name, such as `service:web`.
NAMED: Final = {
    "key": TopicKind("key", _key, _key, _show_entries, subjects.of_key),
    "prefix": TopicKind(
        "prefix", _keys, _key, _show_entries, partial(subjects.of_key, is_prefix=True)
    ),
    "names": TopicKind("prefix", _keys, _key, _show_names, subjects.of_key),
    "service": TopicKind("service", _service, _service, _show_instances, subjects.of_service),
    "passing": TopicKind("service", _passing, _passing, _show_instances, subjects.of_service),
    "node": TopicKind("node", _node, _node, _show_nodes, subjects.of_node),
}
#: Topics without a name.
WHOLE: Final = {
    "services": TopicKind(
        "services",
        lambda _: SumUpServices(),
        lambda name: SumUpServices(name=name),
        _show_summaries,
        subjects.of_service,
    ),
    "instances": TopicKind(
        "services",
        lambda _: AllHealth(),
        _service,
        _show_instances,
        lambda _: subjects.of_instances(),
    ),
    "nodes": TopicKind("nodes", lambda _: NodeHealth(), _node, _show_nodes, subjects.of_node),
    "node-summaries": TopicKind(
        "nodes", lambda _: NodeHealth(), _node, _show_node_summaries, subjects.of_node
    ),
    "checks": TopicKind(
        "checks",
        lambda _: ChecksInState(state=ANY_STATE),
        lambda name: NodeChecks(node=name),
        _lists(lambda row: row.node, check_object),
        lambda _: subjects.of_paths("/v1/health/state/any"),
    ),
    "sessions": TopicKind(
        "sessions",
        lambda _: SessionList(),
        lambda name: SessionsOfNode(node=name),
        _lists(lambda row: row.node, session_object),
        lambda _: subjects.of_paths("/v1/session/list"),
    ),
    "locks": TopicKind(
        "locks",
        lambda _: HeldLocks(),
        lambda name: HeldLocks(session=name),
        _show_locks,
        lambda _: subjects.of_paths("/v1/session/list", "/v1/kv/"),
    ),
}


class FollowedFeed(NamedTuple):
    """A subscription to a feed, which is a topic that a feature adds."""

    json: bytes
    read: Feed
    part: recent_changes.Followed


class FollowedTopic(NamedTuple):
    """A client's subscription to one topic."""

    json: bytes  # the topic's name as the client wrote it, encoded as JSON
    kind: TopicKind
    name: str
    part: recent_changes.Followed

    @classmethod
    def parse(cls, text: str) -> FollowedTopic | None:
        """Parse a topic such as `service:web`, or return None. Only a key prefix may be empty."""
        word, colon, name = text.partition(":")
        kind = (NAMED if colon else WHOLE).get(word)
        if kind is None or (colon and not name and kind.followed != "prefix"):
            return None
        return cls(
            encode_json(text), kind, name, recent_changes.Followed(kind.followed, name.encode())
        )
