"""Sessions own the locks on keys.

A session ends by a command, with its node, or with a failed check. When a session ends, its keys
are released or deleted. They cannot be locked again during the lock delay, so that a former holder
that does not know yet has time to stop. The leader times the delay, from the command that ended the
session (`registry.server.lock_delays`).

The leader runs the TTL timers, and handles most renewals in memory (`registry.server.expiry`). A
renewal that does go through the log stores its time, so that an expiry committed just after it is
ignored.

    sessions          id              -> Session
    session-nodes     node, id        -> nothing
    session-checks    node, check, id -> nothing
    session-renewals  id              -> u64, ms of the last renewal in the log

Ids are UUIDs; lookups ignore their case and dashes. Lookups by node or check ignore case, as in the
catalog.
"""

import uuid
from collections.abc import Iterator
from typing import Final, override

import msgspec

from registry.acl.permissions import Permissions
from registry.enums import is_one_of
from registry.state import kv
from registry.state.acl.declarations import (
    any_token,
    hides_name,
    rows_where,
    validate_stored,
)
from registry.state.base import Command, Query, Refused, Transaction, max_index
from registry.state.catalog.permissions import (
    validate_on_node,
)
from registry.state.catalog.records import fold, get_check, get_node
from registry.state.lists.query import PagedList
from registry.state.lists.sources import Pair, Records, Source
from registry.state.tables import PlainRows, Table, rows_under, text_key, u64_row
from registry.state.topics import Topic, table_topic
from registry.storage.keys import STATE, decode_u64, encode_part, encode_parts, encode_u64
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import CRITICAL
from registry.values.session import DELETE, RELEASE, Behavior, ServiceCheck, Session
from registry.values.text.durations import MILLISECOND
from registry.values.text.uuids import loose_uuid_error

_INDEX = "sessions"
_NODES = STATE + encode_parts("session-nodes")
_CHECKS = STATE + encode_parts("session-checks")
_RENEWALS = STATE + encode_parts("session-renewals")

PLAIN_ROWS: Final = PlainRows({_NODES: text_key, _CHECKS: text_key, _RENEWALS: u64_row})


SESSIONS = Table("sessions", Session, snapshot_type="Session")


# Ids and topics


def _normalized_id(session_id: str) -> str:
    return fold(session_id.replace("-", ""))


def _session_topic(key: str) -> Topic:
    return ("session", key)


def node_sessions_topic(node: str) -> Topic:
    return ("node-sessions", fold(node))


# Reading


def find_session(reader: Reader, session_id: str) -> Session | Refused | None:
    """The session, None if it does not exist, or `Refused` if the id is not a UUID."""
    if error := loose_uuid_error(session_id):
        return Refused(f"failed session lookup: index error: {error}")
    return SESSIONS.get(reader, _normalized_id(session_id))


def ended_session_ids(reader: Reader, topics: frozenset[Topic]) -> Iterator[str]:
    """Yield the ids of the sessions that ended in the batch that touched these topics."""
    if table_topic("sessions") not in topics:
        return
    kind = _session_topic("")[0]
    for topic in topics:
        if topic[0] == kind and SESSIONS.get(reader, key := str(topic[1])) is None:
            yield "-".join((key[:8], key[8:12], key[12:16], key[16:20], key[20:]))


def sessions_of_node(reader: Reader, node: str) -> Iterator[Session]:
    return _sessions_under(reader, _NODES + encode_parts(fold(node)))


def sessions_of_check(reader: Reader, node: str, check_id: str) -> Iterator[Session]:
    return _sessions_under(reader, _check_rows(node, check_id))


def _check_rows(node: str, check_id: str) -> bytes:
    return _CHECKS + encode_parts(fold(node), fold(check_id))


def _sessions_under(reader: Reader, rows: bytes) -> Iterator[Session]:
    for key, _ in rows_under(reader, rows):
        if (session := SESSIONS.get(reader, key.decode())) is not None:
            yield session


# Changing


def store_session(tx: Transaction, session: Session) -> None:
    """Store a new session without validation. The caller has set its indexes."""
    key = _normalized_id(session.id)
    SESSIONS.put(tx, session, key)
    for row in _index_rows(key, session):
        tx.put(row, b"")
    _note_renewal(tx, session)
    _mark_changed(tx, key, session)


def invalidate_sessions_of_node(tx: Transaction, node: str, *, spares_ttl: bool) -> None:
    """End the sessions of a removed node. `spares_ttl` keeps those with a TTL and no checks."""
    for session in list(sessions_of_node(tx, node)):
        if not (spares_ttl and session.outlives_node()):
            end_session(tx, session)


def invalidate_sessions_of_check(tx: Transaction, node: str, check_id: str) -> None:
    """End all sessions that depend on a check that became critical or is being removed."""
    for session in list(sessions_of_check(tx, node, check_id)):
        end_session(tx, session)


def detach_sessions_of_checks(tx: Transaction, node: str) -> None:
    """Let a node's checks fail without ending sessions. Only for a `tx` that is never written."""
    rows = _CHECKS + encode_parts(fold(node))
    tx.delete_range(rows, prefix_stop(rows) or b"")


def end_session(tx: Transaction, session: Session) -> None:
    """Delete the session, and release or delete its keys."""
    key = _normalized_id(session.id)
    SESSIONS.delete(tx, key)
    for row in _index_rows(key, session):
        tx.delete(row)
    if session.ttl_ns:
        tx.delete(_RENEWALS + key.encode())
    _mark_changed(tx, key, session)
    delay_ms = session.lock_delay_ns // MILLISECOND
    kv.release_keys(tx, session.id, deletes=session.behavior == DELETE, delay_ms=delay_ms)
    tx.ended_sessions.append(session.id)


def _index_rows(key: str, session: Session) -> list[bytes]:
    """Return the keys of the index rows that lead from a session's node and checks to it."""
    of_checks = (_check_rows(session.node, check_id) for check_id in session.check_ids())
    return [rows + key.encode() for rows in (_NODES + encode_parts(fold(session.node)), *of_checks)]


def _note_renewal(tx: Transaction, session: Session) -> None:
    if session.ttl_ns:
        tx.put(_RENEWALS + _normalized_id(session.id).encode(), encode_u64(tx.now_ms))


def _mark_changed(tx: Transaction, key: str, session: Session) -> None:
    tx.mark_changed(
        _INDEX, _session_topic(key), node_sessions_topic(session.node), table_topic("sessions")
    )


def _may_read(permissions: Permissions, session: Session) -> bool:
    return permissions.allows("session", session.node, "read")


def _writes_session(
    self: SessionDestroy | SessionRenew, permissions: Permissions, reader: Reader
) -> None:
    if isinstance(session := find_session(reader, self.id), Session):
        validate_stored(permissions, "session", session.node, "write")


# Commands


class SessionCreate(Command[Session], tag="session-create", frozen=True, kw_only=True):
    """Create a session.

    Returns the `Session`, or `Refused` if its node or a check is missing or a check is critical.
    The caller has parsed the TTL and checked its limits.
    """

    id: str = ""  # set by `stamped`; a client's value is ignored
    name: str = ""
    node: str
    lock_delay_ns: int = 0
    behavior: Behavior = RELEASE
    ttl: str = ""
    ttl_ns: int = 0
    node_checks: tuple[str, ...] | None = None
    service_checks: tuple[ServiceCheck, ...] | None = None
    checks: tuple[str, ...] | None = None

    rpc_name = "Session.Apply"
    timer = "session.apply"

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_on_node(permissions, reader, "session", self.node, "write")

    @override
    def stamped(self, now_ms: int) -> SessionCreate:
        return msgspec.structs.replace(self, now_ms=now_ms, id=str(uuid.uuid4()))

    @override
    def apply(self, tx: Transaction) -> Session | Refused:
        session = tx.with_indexes(msgspec.convert(self, Session, from_attributes=True), None)
        if refused := _session_refusal(tx, session):
            return refused
        store_session(tx, session)
        return session


def _session_refusal(tx: Transaction, session: Session) -> Refused | None:
    if not is_one_of(session.behavior, (RELEASE, DELETE)):
        return Refused(f"Invalid Behavior setting '{session.behavior}'")
    if get_node(tx, session.node) is None:
        return Refused("Missing node registration")
    for check_id in session.check_ids():
        check = get_check(tx, session.node, check_id)
        if check is None:
            return Refused(f"Missing check '{check_id}' registration")
        if check.status == CRITICAL:
            return Refused(f"Check '{check_id}' is in {check.status} state")
    return None


class SessionDestroy(Command[bool], tag="session-destroy", frozen=True, kw_only=True):
    """End a session.

    Returns True, also if it does not exist, and `Refused` if the id is not a UUID. `reason` is ""
    for a client's request and "ttl" for an expiry. An expiry changes nothing and returns False if
    the session was renewed less than its TTL ago.
    """

    id: str
    reason: str = ""

    rpc_name = "Session.Apply"
    timer = "session.apply"
    authorize = _writes_session

    @override
    def apply(self, tx: Transaction) -> bool | Refused:
        session = find_session(tx, self.id)
        if isinstance(session, Refused):
            return session
        if session is None:
            return True
        if self.reason == "ttl" and _was_renewed(tx, session):
            return False
        end_session(tx, session)
        return True


def _was_renewed(tx: Transaction, session: Session) -> bool:
    raw = tx.get(_RENEWALS + _normalized_id(session.id).encode())
    # Ignore a renewal time in the future. It comes from an earlier leader whose clock was ahead,
    # and would keep the session alive for too long.
    return raw is not None and 0 <= tx.now_ms - decode_u64(raw) < session.ttl_ns // MILLISECOND


class SessionRenew(Command[Session | None], tag="session-renew", frozen=True, kw_only=True):
    """Store the time of a renewal. Returns the `Session`, or None if it does not exist.

    This raises no index and wakes no readers. A leader that holds its read lease answers the
    command without writing to the log.
    """

    id: str

    rpc_name = "Session.Renew"
    timer = "session.renew"
    repeatable = True
    has_size_limits = False  # not needed: an id that is not a UUID never reaches the log
    authorize = _writes_session

    @override
    def apply(self, tx: Transaction) -> Session | Refused | None:
        session = find_session(tx, self.id)
        if isinstance(session, Session):
            _note_renewal(tx, session)
        return session


# Queries


class SessionInfo(Query[list[Session] | Refused], tag="session-info", frozen=True, kw_only=True):
    """A list with the session, or an empty list. `Refused` if the id is not a UUID."""

    id: str

    filtered_by = ("session",)
    uses_subject_index = True
    authorize = any_token
    visible = rows_where(_may_read)

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return is_empty and self.may_hide(permissions)

    @override
    def run(self, reader: Reader) -> tuple[int, list[Session] | Refused]:
        session = find_session(reader, self.id)
        if isinstance(session, Refused):
            return 0, session
        return max_index(reader, _INDEX), [session] if session is not None else []

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return () if loose_uuid_error(self.id) else (_session_topic(_normalized_id(self.id)),)


class _SessionsBelow(Source[Session], frozen=True):
    """The sessions to which the index rows with a prefix lead."""

    item = Session

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[msgspec.Raw]:
        cut = len(self.prefix)
        found = (reader.get(SESSIONS.prefix + encode_part(key[cut:])) for key, _ in pairs)
        return [msgspec.Raw(raw) for raw in found if raw is not None]


class _SessionListing(PagedList[Session], frozen=True, kw_only=True):
    filtered_by = ("session",)
    agents_keep_pages = True
    authorize = any_token
    visible = rows_where(_may_read)

    @override
    def index(self, reader: Reader) -> int:
        return max_index(reader, _INDEX)


class SessionList(_SessionListing, tag="session-list", frozen=True, kw_only=True):
    """All sessions, in the order of their ids."""

    waits_for = (table_topic("sessions"),)

    @override
    def source(self) -> Source[Session]:
        return Records.of(SESSIONS)


class SessionsOfNode(_SessionListing, tag="session-node", frozen=True, kw_only=True):
    """The sessions of one node, in the order of their ids."""

    node: str

    uses_subject_index = True

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return is_empty and hides_name(permissions, "session", self.node)

    @override
    def source(self) -> Source[Session]:
        return _SessionsBelow(_NODES + encode_parts(fold(self.node)))

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (node_sessions_topic(self.node),)


class SessionsWithTtl(Query[list[Session]], tag="session-ttl-list", frozen=True, kw_only=True):
    """All sessions that can expire. A new leader starts its timers with them."""

    waits_for = (table_topic("sessions"),)

    authorize = any_token
    visible = rows_where(_may_read)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[Session]]:
        found = (session for session in SESSIONS.scan(reader) if session.ttl_ns)
        return max_index(reader, _INDEX), self.visible(permissions, found)
