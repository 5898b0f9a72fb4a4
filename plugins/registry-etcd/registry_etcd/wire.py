"""The few messages of etcd's v3 API that the plugin uses, in the encoding of Protocol Buffers.

The field numbers are those of `api/etcdserverpb/rpc.proto` and `api/mvccpb/kv.proto` in etcd's
repository. Encoding: https://protobuf.dev/programming-guides/encoding/
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, NamedTuple

_VARINT, _BYTES = 0, 2  # etcd's messages have no other wire types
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


def encode(*fields: tuple[int, int | bytes]) -> bytes:
    """Return the message with these field numbers and values. Integers must not be negative."""
    parts = []
    for number, value in fields:
        if isinstance(value, int):
            parts += [_varint(number << 3 | _VARINT), _varint(value)]
        else:
            parts += [_varint(number << 3 | _BYTES), _varint(len(value)), value]
    return b"".join(parts)


def decode(message: bytes) -> defaultdict[int, list[Any]]:
    """Return the values by field number. Fields that have their default value are absent."""
    fields: defaultdict[int, list[Any]] = defaultdict(list)
    at = 0
    while at < len(message):
        tag, at = _read_varint(message, at)
        number, at = _read_varint(message, at)
        if tag & 7 == _VARINT:
            fields[tag >> 3].append(number)
        elif tag & 7 == _BYTES and at + number <= len(message):
            fields[tag >> 3].append(message[at : at + number])
            at += number
        else:
            raise ValueError("the answer is not a message of etcd")
    return fields


def _varint(number: int) -> bytes:
    if number < 0x80:
        return number.to_bytes()
    return (number & 0x7F | 0x80).to_bytes() + _varint(number >> 7)


def _read_varint(message: bytes, at: int) -> tuple[int, int]:
    number = shift = 0
    while (byte := message[at]) & 0x80:
        number |= (byte & 0x7F) << shift
        at = at + 1
        shift = shift + 7
    return number | byte << shift, at + 1


# -- requests ------------------------------------------------------------------------------------


def has_value(key: bytes, value: bytes) -> bytes:
    """A transaction's condition that `key` exists and has this value."""
    return encode((2, _COMPARE_VALUE), (3, key), (7, value))


def has_revision(key: bytes, revision: int) -> bytes:
    """A transaction's condition that `key` has this revision. A missing key has the revision 0."""
    return encode((2, _COMPARE_REVISION), (3, key), (6, revision))


def get(key: bytes, stop: bytes = b"", limit: int = 0, *, is_stale: bool = False) -> bytes:
    """An operation that reads one key, or the keys from `key` to before `stop` in order."""
    # Omit an empty `stop`, which etcd would read as a range without an end.
    span = encode((2, stop), (3, limit)) if stop else b""
    return encode((1, encode((1, key), (7, is_stale)) + span))


def get_keys(prefix: bytes) -> bytes:
    """An operation that lists the keys with a prefix, whose last byte must be ASCII."""
    stop = prefix[:-1] + (prefix[-1] + 1).to_bytes()
    return encode((1, encode((1, prefix), (2, stop), (8, True))))


def put(key: bytes, value: bytes) -> bytes:
    return encode((2, encode((1, key), (2, value))))


def delete(key: bytes, stop: bytes = b"") -> bytes:
    return encode((3, encode((1, key)) + (encode((2, stop)) if stop else b"")))


def transaction(conditions: Sequence[bytes], operations: Sequence[bytes]) -> bytes:
    return encode(*[(1, each) for each in conditions], *[(2, each) for each in operations])


def watch(key: bytes, stop: bytes) -> bytes:
    """A request for all future writes to a range of keys."""
    return encode((1, encode((1, key), (2, stop), (5, _NO_DELETIONS))))


def compaction(revision: int) -> bytes:
    return encode((1, revision % (1 << 64)))  # an int64, which may be negative


def login(user: str, password: str) -> bytes:
    return encode((1, user.encode()), (2, password.encode()))


# -- replies -------------------------------------------------------------------------------------


def written_revision(reply: bytes) -> int:
    """The revision of a transaction, or 0 if a condition was false."""
    fields = decode(reply)
    return int(decode(fields[1][0])[3][0]) if any(fields[2]) else 0


def status(reply: bytes) -> Status:
    fields = decode(reply)
    return Status(sum(decode(fields[1][0])[3]), sum(fields[9]), sum(fields[3]))


def found_pairs(reply: bytes) -> list[list[Pair]]:
    """The result of each `get` of a transaction."""
    return [_pairs(decode(result)[1][0]) for result in decode(reply)[3]]


def watch_reply(reply: bytes) -> WatchReply:
    fields = decode(reply)
    written = [pair for event in fields[11] for pair in _pairs(event)]
    return WatchReply(written, any(fields[4]), b"".join(fields[6]).decode())


def token(reply: bytes) -> str:
    return b"".join(decode(reply)[2]).decode()


def _pairs(range_or_event: bytes) -> list[Pair]:
    found = map(decode, decode(range_or_event)[2])
    return [Pair(each[1][0], b"".join(each[5]), each[3][0]) for each in found]
