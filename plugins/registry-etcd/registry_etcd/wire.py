"""The requests that the plugin sends to etcd, and what it takes from the replies."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from .messages import decode, encode

_COMPARE_REVISION = 2
_COMPARE_VALUE = 3
_NO_DELETIONS = 1


class Pair(NamedTuple):
    key: bytes
    value: bytes
    revision: int  # of the last change


class WatchReply(NamedTuple):
    written: list[Pair]
    is_cancelled: bool
    reason: str


class Status(NamedTuple):
    revision: int
    used_bytes: int  # the database without its free pages
    file_bytes: int  # with them, as etcd compares it with the quota


# -- requests ------------------------------------------------------------------------------------


def has_value(key: bytes, value: bytes) -> bytes:
    """A transaction's condition that `key` exists and has this value."""
    return encode("Compare", target=_COMPARE_VALUE, key=key, value=value)


def has_revision(key: bytes, revision: int) -> bytes:
    """A transaction's condition that `key` has this revision. A missing key has the revision 0."""
    return encode("Compare", target=_COMPARE_REVISION, key=key, mod_revision=revision)


def get(key: bytes, stop: bytes = b"", limit: int = 0, *, is_stale: bool = False) -> bytes:
    """An operation that reads one key, or the keys from `key` to before `stop` in order."""
    # Omit an empty `stop`, which etcd would read as a range without an end.
    span = {"range_end": stop, "limit": limit} if stop else {}
    return encode("Operation", range={"key": key, "serializable": is_stale, **span})


def get_keys(prefix: bytes) -> bytes:
    """An operation that lists the keys with a prefix, whose last byte must be ASCII."""
    stop = prefix[:-1] + (prefix[-1] + 1).to_bytes()
    return encode("Operation", range={"key": prefix, "range_end": stop, "keys_only": True})


def put(key: bytes, value: bytes) -> bytes:
    return encode("Operation", put={"key": key, "value": value})


def delete(key: bytes, stop: bytes = b"") -> bytes:
    return encode("Operation", delete_range={"key": key, "range_end": stop or None})


def transaction(conditions: Sequence[bytes], operations: Sequence[bytes]) -> bytes:
    return encode("Txn", compare=conditions, success=operations)


def watch(key: bytes, stop: bytes) -> bytes:
    """A request for all future writes to a range of keys."""
    return encode(
        "Watch", create_request={"key": key, "range_end": stop, "filters": [_NO_DELETIONS]}
    )


def compaction(revision: int) -> bytes:
    return encode("Compaction", revision=revision)


def login(user: str, password: str) -> bytes:
    return encode("Login", name=user, password=password)


# -- replies -------------------------------------------------------------------------------------


def written_revision(reply: bytes) -> int:
    """The revision of a transaction, or 0 if a condition was false."""
    message = decode("TxnReply", reply)
    return int(message.header.revision) if message.succeeded else 0


def status(reply: bytes) -> Status:
    message = decode("StatusReply", reply)
    return Status(message.header.revision, message.db_size_in_use, message.db_size)


def found_pairs(reply: bytes) -> list[list[Pair]]:
    """The result of each `get` of a transaction."""
    return [list(map(_pair, each.range.kvs)) for each in decode("TxnReply", reply).responses]


def watch_reply(reply: bytes) -> WatchReply:
    message = decode("WatchReply", reply)
    written = [_pair(event.kv) for event in message.events]
    return WatchReply(written, message.canceled, message.cancel_reason)


def token(reply: bytes) -> str:
    return str(decode("LoginReply", reply).token)


def _pair(key_value: Any) -> Pair:
    return Pair(key_value.key, key_value.value, key_value.mod_revision)
