"""The tables, commands and queries of prepared queries.

A query is found by its id, else by its exact name, else by the template with the longest name that
is a prefix of the requested name. The requested name is then inserted into the template, so one
definition serves a whole group of services.

    queries           id            -> PreparedQuery
    query-names       name          -> id       (queries and templates with a name)
    query-templates   name          -> id       (templates; the name may be empty)
    query-sessions    session, id   -> id
"""

import re
import uuid
from collections.abc import Callable
from typing import override

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.errors import Rejected, TooLarge
from registry.features.queries.access import (
    has_name,
    listed_queries,
    one_query,
    validate_query_read,
    validate_query_write,
    without_token,
)
from registry.features.queries.definitions import (
    PreparedQuery,
    ServiceQuery,
)
from registry.features.queries.templates import render_template
from registry.features.queries.validation import NEEDS_SESSION
from registry.state import sessions
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.acl.grants import PERMISSIONS_TOPIC
from registry.state.base import (
    CachePolicy,
    Command,
    DiscoveryQuery,
    Listener,
    Query,
    Refused,
    Transaction,
    max_index,
)
from registry.state.catalog import coordinates
from registry.state.catalog.health import InstanceSelection, health_where
from registry.state.catalog.lookup import has_meta, has_tags, instance_topics, wanted_tags
from registry.state.catalog.permissions import may_read_instance
from registry.state.catalog.records import COMPLETE_TOPIC, fold
from registry.state.lists.query import PagedList
from registry.state.lists.sources import Records, Source
from registry.state.tables import Table
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL, PASSING, InstanceHealth, Locality, Service
from registry.values.health import traffic
from registry.values.text.uuids import loose_uuid_error

_INDEX = "prepared-queries"
_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")


class QueryId(msgspec.Struct, frozen=True):
    id: str


QUERIES: Table[PreparedQuery] = Table("queries", PreparedQuery, snapshot_type="PreparedQuery")
NAMES: Table[QueryId] = Table("query-names", QueryId)
TEMPLATES: Table[QueryId] = Table("query-templates", QueryId)
BY_SESSION: Table[QueryId] = Table("query-sessions", QueryId)


def query_topic(query_id: str) -> Topic:
    return ("query", fold(query_id))


def get_query(reader: Reader, query_id: str) -> PreparedQuery | None:
    return QUERIES.get(reader, fold(query_id))


# Commands


class CreateQuery(Command[str], tag="query-create", frozen=True, kw_only=True):
    """Store a new query that `query_error` has validated. Returns its id, or `Refused`."""

    query: PreparedQuery

    rpc_name = "PreparedQuery.Apply"
    timer = "prepared-query.apply"

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        # An unnamed query needs no permission. Without a session, any caller could fill the state.
        if not (has_name(self.query) or self.query.session):
            raise Rejected(f"Invalid prepared query: {NEEDS_SESSION}")
        validate_query_write(permissions, self.query)

    @override
    def stamped(self, now_ms: int) -> CreateQuery:
        query = msgspec.structs.replace(self.query, id=str(uuid.uuid4()))
        return msgspec.structs.replace(self, now_ms=now_ms, query=query)

    @override
    def apply(self, tx: Transaction) -> str | Refused:
        return _set_query(tx, self.query, None) or self.query.id


class UpdateQuery(Command[str], tag="query-update", frozen=True, kw_only=True):
    """Replace the query with this id. Returns the id, or `Refused`."""

    query: PreparedQuery

    is_contested = True
    rpc_name = "PreparedQuery.Apply"
    timer = "prepared-query.apply"

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_query_write(permissions, self.query, _find_query(reader, self.query.id))

    @override
    def apply(self, tx: Transaction) -> str | Refused:
        existing = modifiable(self.query.id, _find_query(tx, self.query.id))
        if isinstance(existing, Refused):
            return existing
        return _set_query(tx, self.query, existing) or self.query.id


class DeleteQuery(Command[bool], tag="query-delete", frozen=True, kw_only=True):
    """Delete a query. Returns True, or `Refused` if it does not exist."""

    id: str

    is_contested = True
    rpc_name = "PreparedQuery.Apply"
    timer = "prepared-query.apply"

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_query_write(permissions, None, _find_query(reader, self.id))

    @override
    def apply(self, tx: Transaction) -> bool | Refused:
        existing = modifiable(self.id, _find_query(tx, self.id))
        if isinstance(existing, Refused):
            return existing
        _delete_query(tx, existing)
        return True


def modifiable(query_id: str, found: PreparedQuery | Refused | None) -> PreparedQuery | Refused:
    """The query that `GetQuery` found, or `Refused` if it cannot be changed."""
    if isinstance(found, Refused):
        return Refused(f"Prepared Query lookup failed: {found.reason}")
    return found or Refused(f"Cannot modify non-existent prepared query: '{query_id}'")


def _find_query(reader: Reader, query_id: str) -> PreparedQuery | Refused | None:
    if error := loose_uuid_error(query_id):
        return Refused(f"failed prepared query lookup: index error: {error}")
    return get_query(reader, query_id)


def _set_query(
    tx: Transaction, query: PreparedQuery, existing: PreparedQuery | None
) -> Refused | None:
    if error := _conflict(tx, query):
        return Refused(error)
    if query.session:
        session = sessions.find_session(tx, query.session)
        if isinstance(session, Refused):
            return Refused(f"invalid session: index error: {loose_uuid_error(query.session)}")
        if session is None:
            return Refused(f'invalid session "{query.session}"')
        query = msgspec.structs.replace(query, session=session.id)
    if existing is not None:
        _delete_query(tx, existing)
    query = tx.with_indexes(query, existing)
    pointer = QueryId(query.id)
    QUERIES.put(tx, query, fold(query.id))
    if query.name:
        NAMES.put(tx, pointer, fold(query.name))
    if query.template.type:
        TEMPLATES.put(tx, pointer, fold(query.name))
    if query.session:
        BY_SESSION.put(tx, pointer, fold(query.session), fold(query.id))
    _mark_changed(tx, query)
    return None


def _conflict(tx: Transaction, query: PreparedQuery) -> str:
    """The error if another query has this name, or "".

    A query is found by its id first and then by name, so a name must not equal the id of another
    query.
    """
    if query.name:
        other = NAMES.get(tx, fold(query.name))
        if other is not None and other.id != query.id:
            return f"name '{query.name}' aliases an existing query name"
    elif query.template.type:
        other = TEMPLATES.get(tx, "")
        if other is not None and other.id != query.id:
            return "a query template with an empty name already exists"
    if _UUID.fullmatch(query.name) and get_query(tx, query.name) is not None:
        return f"name '{query.name}' aliases an existing query ID"
    return ""


def _delete_query(tx: Transaction, query: PreparedQuery) -> None:
    QUERIES.delete(tx, fold(query.id))
    if query.name:
        NAMES.delete(tx, fold(query.name))
    if query.template.type:
        TEMPLATES.delete(tx, fold(query.name))
    if query.session:
        BY_SESSION.delete(tx, fold(query.session), fold(query.id))
    _mark_changed(tx, query)


def _mark_changed(tx: Transaction, query: PreparedQuery) -> None:
    tx.mark_changed(_INDEX, query_topic(query.id), table_topic("queries"))


@Listener
def after_command(tx: Transaction) -> None:
    """Delete the queries of the sessions that the command has ended."""
    for session_id in tx.ended_sessions:
        for pointer in list(BY_SESSION.scan(tx, fold(session_id))):
            query = get_query(tx, pointer.id)
            if query is not None:  # a restored state may have an index row without its query
                _delete_query(tx, query)


# Queries


class ListQueries(
    DiscoveryQuery[list[PreparedQuery]],
    PagedList[PreparedQuery],
    tag="query-list",
    frozen=True,
    kw_only=True,
):
    """All queries: `list[PreparedQuery]`, in the order of their ids."""

    waits_for = (table_topic("queries"),)

    filtered_by = ("query",)
    authorize = any_token
    visible = listed_queries

    @override
    def reads_all(self, permissions: Permissions) -> bool:
        return permissions.would_allow("acl", "", "write")

    @override
    def source(self) -> Source[PreparedQuery]:
        return Records.of(QUERIES)

    @override
    def index(self, reader: Reader) -> int:
        return max_index(reader, _INDEX)


class GetQuery(
    DiscoveryQuery[PreparedQuery | Refused | None], tag="query-get", frozen=True, kw_only=True
):
    """The query with this id: `PreparedQuery | None`, or `Refused` if it is not a valid id."""

    id: str

    uses_subject_index = True
    authorize = any_token
    visible = one_query

    @override
    def run(self, reader: Reader) -> tuple[int, PreparedQuery | Refused | None]:
        found = _find_query(reader, self.id)
        return (0 if isinstance(found, Refused) else max_index(reader, _INDEX)), found

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (query_topic(self.id),)


class ExplainQuery(
    DiscoveryQuery[PreparedQuery | Refused | None], tag="query-explain", frozen=True, kw_only=True
):
    """The query for a name or id, with its template rendered: `PreparedQuery | None | Refused`.

    Like `ExecuteQuery`, it returns the index 0 and cannot be used as a blocking query.
    """

    waits_for = (table_topic("queries"),)

    name: str
    segment: str = ""

    visible = one_query

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if isinstance(stored := _stored_for(reader, self.name), PreparedQuery):
            validate_query_read(permissions, stored)  # before a template is rendered

    @override
    def run(self, reader: Reader) -> tuple[int, PreparedQuery | Refused | None]:
        return 0, resolve(reader, self.name, self.segment)


class Execution(InstanceSelection, frozen=True):
    """The result of a query in this datacenter: the rendered query and its healthy instances."""

    query: PreparedQuery
    instances: list[InstanceHealth]
    is_filtered: bool = False  # whether ACLs hid instances; set only for a `FailoverCall`
    #: The localities of the matching instances that are unhealthy. Set only if the service prefers
    #: the client's zone, to decide whether that zone has enough healthy instances.
    unusable: tuple[Locality, ...] = ()

    def __bool__(self) -> bool:
        """Return False if there are no instances, so that the agent's cache sees an empty result.

        A template matches countless names that have no instances. Caching those results must not
        evict useful results.
        """
        return bool(self.instances)

    @override
    def selected(self) -> list[InstanceHealth]:
        return self.instances

    @override
    def among(self, instances: list[InstanceHealth]) -> Execution:
        return Execution(_without_secrets(self.query), instances, unusable=self.unusable)

    def nearest(self, client: Locality) -> list[InstanceHealth]:
        return traffic.nearest(self.instances, self.unusable, client)


def _execution(query: PreparedQuery, found: list[InstanceHealth]) -> Execution:
    is_usable = _health_test(query.service)
    usable = list(filter(is_usable, found))
    unusable: tuple[Locality, ...] = ()
    if traffic.zone_percent(usable) is not None:
        others = (each for each in found if not is_usable(each))
        unusable = tuple(traffic.locality_of(each.node, each.service) for each in others)
    return Execution(query, usable, unusable=unusable)


def _without_secrets(query: PreparedQuery) -> PreparedQuery:
    """Hide the query's secrets. The id is secret too, since it grants the use of the token."""
    return msgspec.structs.replace(without_token(query), id="", session="")


#: Agents may cache these queries on disk, unless the name could be a query's secret id.
_CACHED_BY_NAME = CachePolicy(
    is_stored=True, names_secret=lambda query: _UUID.fullmatch(query.name)
)


def _visible_execution(self: Query, permissions: Permissions, value: Execution) -> Execution:
    found = [each for each in value.instances if may_read_instance(permissions, each)]
    return Execution(_without_secrets(value.query), found, unusable=value.unusable if found else ())


class ExecuteQuery(
    DiscoveryQuery[Execution | Refused | None], tag="query-execute", frozen=True, kw_only=True
):
    """Run the query for a name or id: `Execution | None | Refused`.

    It has no index, so it does not block. `near` is the node by which to sort; if it is in the
    result, it comes first. "" uses the `near` of the query. `connect` returns the mesh proxies for
    the service, even if the query does not.
    """

    name: str
    near: str = ""
    agent_node: str = ""  # replaces "_agent" and "_ip" as the node by which to sort
    segment: str = ""
    connect: bool = False

    rpc_name = "PreparedQuery.Execute"
    cache_policy = _CACHED_BY_NAME
    authorize = any_token
    visible = _visible_execution

    @override
    def captured_token(self, reader: Reader) -> str:
        """The token in the definition, which replaces the token of the caller, or ""."""
        query = _stored_for(reader, self.name)
        return query.token if isinstance(query, PreparedQuery) else ""

    @override
    def run(self, reader: Reader) -> tuple[int, Execution | Refused | None]:
        return 0, self._execute(ALL_PERMISSIONS, reader)

    @override
    def run_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Execution | Refused | None]:
        found = self._execute(permissions, reader)
        return 0, self.visible(permissions, found) if isinstance(found, Execution) else found

    def _execute(self, permissions: Permissions, reader: Reader) -> Execution | Refused | None:
        query = resolve(reader, self.name, self.segment)
        if not isinstance(query, PreparedQuery):
            return query
        near = self._near(query)
        found = run_query(reader, query, permissions, connect=self.connect)
        coordinates.sort_by_distance(reader, near, found.instances, lambda each: each.node.node)
        _put_first(near, found.instances)
        return found

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        query = resolve(reader, self.name, self.segment)
        if not isinstance(query, PreparedQuery):
            # Also wake when the server has caught up, since the missing prepared query may exist by
            # then.
            return table_topic("queries"), COMPLETE_TOPIC
        connect = self.connect or query.service.connect
        found = instance_topics(reader, query.service.service, connect=connect)
        if query.token:
            found += (PERMISSIONS_TOPIC,)
        if self._near(query):
            found += (table_topic("coordinates"),)
        return (table_topic("queries"), *found)

    def _near(self, query: PreparedQuery) -> str:
        near = self.near or query.service.near
        return self.agent_node if near in ("_agent", "_ip") else near


class RunQuery(Query[Execution], tag="query-run", frozen=True, kw_only=True):
    """Run a rendered query that another datacenter sent: `Execution`.

    The instances are not sorted, because distances between datacenters are unknown here.
    """

    query: PreparedQuery
    connect: bool = False

    authorize = any_token
    visible = _visible_execution

    @override
    def run(self, reader: Reader) -> tuple[int, Execution]:
        return 0, run_query(reader, self.query, connect=self.connect)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Execution]:
        found = run_query(reader, self.query, permissions, connect=self.connect)
        return 0, self.visible(permissions, found)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        wanted = self.query.service
        return instance_topics(reader, wanted.service, connect=self.connect or wanted.connect)


class HasQueriesBelow(Query[bool], tag="query-names-below", frozen=True, kw_only=True):
    """Returns whether any prepared query has a name that ends in `.NAME`.

    A template with a dot in its name, or an escaped dot in its regexp, always counts, because the
    names that it matches cannot be listed. This scans the table, but only negative DNS answers
    need it.
    """

    name: str

    cache_policy = _CACHED_BY_NAME
    waits_for = (table_topic("queries"),)
    authorize = any_token
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, bool]:
        ending = f".{fold(self.name)}"
        return max_index(reader, _INDEX), any(
            fold(each.name).endswith(ending)
            or (each.template.type and ("." in each.name or "\\." in each.template.regexp))
            for each in QUERIES.scan(reader)
        )


def resolve(reader: Reader, name_or_id: str, segment: str) -> PreparedQuery | Refused | None:
    """The query for this name or id, with its template rendered. None if there is no such query."""
    query = _stored_for(reader, name_or_id)
    if not isinstance(query, PreparedQuery) or not query.template.type:
        return query
    try:
        return render_template(query, name_or_id, segment)
    except TooLarge as error:
        return Refused(f"failed to render template: {error}", "too-large")
    except ValueError as error:
        return Refused(f"failed to render template: {error}")


def _stored_for(reader: Reader, name_or_id: str) -> PreparedQuery | Refused | None:
    """The query or template that answers for this name or id, as it is stored."""
    if not name_or_id:
        return Refused("Missing Query ID")
    if _UUID.fullmatch(name_or_id) and (query := get_query(reader, name_or_id)) is not None:
        if query.template.type:
            return Refused("prepared query templates can only be resolved up by name, not by ID")
        return query
    name = fold(name_or_id)
    pointer = NAMES.get(reader, name) or TEMPLATES.longest_prefix_of(reader, name)
    return None if pointer is None else get_query(reader, pointer.id)


#: The `near` node is moved to the front only if it is among the first `_NEAR_MAX` sorted instances.
_NEAR_MAX = 10


def _put_first(near: str, found: list[InstanceHealth]) -> None:
    """Move the `near` node to the front. Sorting does not do so if coordinates are missing."""
    for at, each in enumerate(found[:_NEAR_MAX] if near else ()):
        if fold(each.node.node) == fold(near):
            found[0], found[at] = found[at], found[0]
            return


def run_query(
    reader: Reader,
    query: PreparedQuery,
    permissions: Permissions = ALL_PERMISSIONS,
    *,
    connect: bool,
) -> Execution:
    """Find the healthy instances that match the conditions, and that the token may read."""
    wanted = query.service
    connect = connect or query.service.connect
    found = health_where(
        permissions, reader, wanted.service, _service_test(wanted), connect=connect
    )
    return _execution(query, [it for it in found if has_meta(it.node.meta, wanted.node_meta or {})])


def _service_test(wanted: ServiceQuery) -> Callable[[Service], bool]:
    """Return the test of an instance's tags and metadata. Its time depends only on the instance."""
    tags = wanted.tags or ()
    needed = wanted_tags(tag for tag in tags if not tag.startswith("!"))
    excluded = wanted_tags(tag[1:] for tag in tags if tag.startswith("!"))
    meta = wanted.service_meta or {}
    return lambda service: has_tags(service.tags, needed, excluded) and has_meta(service.meta, meta)


def _health_test(wanted: ServiceQuery) -> Callable[[InstanceHealth], bool]:
    """Return the test of an instance's checks. Its time depends only on the instance."""
    # Fail open only without a failover. A query with a failover prefers healthy instances
    # elsewhere.
    may_fail_open = not (wanted.failover.nearest_n or wanted.failover.named_datacenters())
    ignored = frozenset(wanted.ignore_check_ids or ())

    def is_usable(each: InstanceHealth) -> bool:
        if each.fails_open and may_fail_open:
            return True
        statuses = [check.status for check in each.checks if check.check_id not in ignored]
        if wanted.only_passing:
            return all(status == PASSING for status in statuses)
        return CRITICAL not in statuses

    return is_usable
