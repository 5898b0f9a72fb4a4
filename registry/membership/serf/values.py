"""The values in the interface of the Serf layer: members, events and effects."""

import enum
from typing import TypeAlias

import msgspec

from registry.membership.interfaces import LogNotice
from registry.values.members import Member


class MemberEventKind(enum.Enum):
    JOIN = "member-join"
    LEAVE = "member-leave"
    FAILED = "member-failed"
    UPDATE = "member-update"
    REAP = "member-reap"


class MemberEvent(msgspec.Struct, frozen=True):
    kind: MemberEventKind
    member: Member


class UserEvent(msgspec.Struct, frozen=True):
    l_time: int
    name: str
    payload: bytes = b""
    coalesce: bool = False


class QueryEvent(msgspec.Struct, frozen=True):
    """A received query. Answer it with `QueryHandling.respond`, once and before the deadline."""

    l_time: int
    query_id: int
    name: str
    payload: bytes
    source: str
    deadline_ms: int
    reply_to: tuple[str, int]
    relay_factor: int = 0


SerfEvent: TypeAlias = MemberEvent | UserEvent | QueryEvent


class Deliver(msgspec.Struct, frozen=True):
    """Deliver the event to the listeners."""

    event: SerfEvent


class QueryAnswer(msgspec.Struct, frozen=True):
    """A member's answer to one of our queries. With `is_ack`, it only confirms receipt."""

    query_id: int
    node: str
    payload: bytes = b""
    is_ack: bool = False


class QueryClosed(msgspec.Struct, frozen=True):
    """One of our queries has reached its deadline. No more answers follow."""

    query_id: int


class PersistKeyring(msgspec.Struct, frozen=True):
    """Save the changed keyring, then call `QueryHandling.keyring_persisted` with `token`."""

    token: int
    keys: tuple[bytes, ...]


class Left(msgspec.Struct, frozen=True):
    """The leave is complete, and the sockets may be closed."""


SerfOutput: TypeAlias = Deliver | QueryAnswer | QueryClosed | PersistKeyring | Left | LogNotice
