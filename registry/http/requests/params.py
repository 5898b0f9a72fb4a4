"""Parameters that several operations share, and the parsers of their values.

The error texts are Consul's.
"""

from datetime import datetime, timedelta
from functools import lru_cache
from typing import Final

import msgspec

from registry.http.operations import (
    BOOLEAN,
    UINT64,
    ErrorResponse,
    Parameter,
    Parsed,
    QueryFlag,
    SuccessResponse,
    one_of,
    parse_bool,
)
from registry.http.requests.filter import TOO_LARGE
from registry.http.responses.errors import NO_LEADER
from registry.runtime.wall_clock import now_ms
from registry.values.fields.absent_features import DEFAULT_SCOPE
from registry.values.text.durations import DURATION, parse_duration
from registry.values.text.times import time_of

#: Longest `?reason=`. It is stored with the write in the Raft log.
REASON_CHARACTERS_MAX = 1024

#: How Go reports a value that `parse_uint`, `parse_bool` or `int` rejects.
NO_UINT = 'strconv.ParseUint: parsing "…": …'
NO_BOOL = 'strconv.ParseBool: parsing "…": …'
NO_INT = 'strconv.Atoi: parsing "…": invalid syntax'


def parse_uint(text: str) -> int:
    """Parse an unsigned 64-bit decimal number. Raise `ValueError` with Go's error text."""
    if not (text.isascii() and text.isdigit()):
        raise ValueError("invalid syntax")
    if len(text) >= 40 or (number := int(text)) >= 1 << 64:
        raise ValueError("value out of range")
    return number


def parse_time(text: str) -> int:
    """Parse an RFC 3339 time, or a duration such as `2h` (ago), to milliseconds since 1970."""
    if ":" not in text:
        if (duration_ns := parse_duration(text)) < 0:
            raise ValueError("negative")
        return now_ms() - duration_ns // 1_000_000
    at = datetime.fromisoformat(text.replace(" ", "+"))  # an unescaped "+" arrives as a space
    if at.tzinfo is None:
        raise ValueError("no time zone")
    return (at - time_of(0)) // timedelta(milliseconds=1)


def _parse_reason(text: str) -> str:
    if len(text) > REASON_CHARACTERS_MAX:
        raise ValueError("too long")
    return text


def uint_parameter(name: str, about: str, invalid: ErrorResponse | None = None) -> Parsed[int]:
    """Return a parameter with an unsigned number. An empty value is invalid."""
    invalid = invalid or ErrorResponse(500, NO_UINT)
    return Parsed(name, about, UINT64, parse=parse_uint, invalid=invalid, parses_empty=True)


def _absent(name: str, reason: str, *accepted: str) -> Parameter:
    invalid = ErrorResponse(400, f'Bad request: Invalid query parameter: "{name}" - {reason}')
    about = "Not supported: other values are rejected."
    return Parameter(name, about, one_of("", *accepted), errors=(invalid,))


# Parameters of all operations

PRETTY: Final = QueryFlag("pretty", "Indent the JSON of the response.")

NO_NAMESPACES = "Namespaces are a Consul Enterprise feature"
NO_PARTITIONS = "Partitions are a Consul Enterprise feature"
_NO_SAMENESS_GROUPS = "Sameness groups are a Consul Enterprise feature"
#: Parameters for features that are not supported.
ABSENT: Final = (
    _absent("ns", NO_NAMESPACES, DEFAULT_SCOPE),
    _absent("partition", NO_PARTITIONS, DEFAULT_SCOPE),
    _absent("peer", "cluster peering is not part of this registry"),
    _absent("sameness-group", _NO_SAMENESS_GROUPS),
    _absent("sg", _NO_SAMENESS_GROUPS),
)

# Parameters that choose the datacenter and the read options. `registry.http.requests.targets` reads
# them for the operations that declare them.

NO_PATH: Final = ErrorResponse(500, "No path to datacenter")
CONFLICTING_MODES: Final = ErrorResponse(
    400, "Cannot specify ?… with ?consistent, conflicting semantics."
)
INVALID_CACHE_CONTROL: Final = ErrorResponse(400, "Invalid Cache-Control header.")

DATACENTER: Final = Parameter(
    "dc",
    "The datacenter to query, by default the agent's own. Alias: `datacenter`.",
    {"type": "string", "examples": ["dc1"]},
    errors=(NO_PATH, ErrorResponse(500, NO_LEADER)),
)
#: Like `DATACENTER`, but an unknown name means the agent's own datacenter. Consul accepts that for
#: configuration entries, because it forwards their writes to the primary.
KNOWN_DATACENTER: Final = msgspec.structs.replace(DATACENTER)

INDEX: Final = Parsed(
    "index",
    "Block until `X-Consul-Index` is higher than this; 0 does not block.",
    UINT64,
    parse=parse_uint,
    invalid=ErrorResponse(400, "Invalid index"),
)
_WITH_UNIT = "write a number with its unit, such as 5s or 2m"
WAIT: Final = Parsed(
    "wait",
    "Maximum time to block, such as `10s` or `5m`.",
    DURATION,
    parse=lru_cache(maxsize=32)(parse_duration),  # a client sends the same value each time
    invalid=ErrorResponse(400, f"Invalid wait time: {_WITH_UNIT}"),
)
STALE: Final = QueryFlag("stale", "Allow any server to respond, possibly with stale data.")
CONSISTENT: Final = QueryFlag(
    "consistent",
    "The leader verifies its leadership before it responds.",
    errors=(CONFLICTING_MODES,),
)
LEADER: Final = QueryFlag("leader", "The leader responds, whatever the agent's default is.")
MAX_STALE: Final = Parsed(
    "max_stale",
    "Like `stale`, but the data must not be older than this.",
    DURATION,
    parse=parse_duration,
    invalid=ErrorResponse(400, f'Invalid max_stale value "…": {_WITH_UNIT}'),
)
CACHED: Final = QueryFlag("cached", "Use the agent's cache; `X-Cache` is HIT or MISS.")
CACHE_CONTROL: Final = Parameter(
    "Cache-Control",
    "Limits for a cached response: `max-age`, `must-revalidate`, `stale-if-error`.",
    one_of("max-age=60", "must-revalidate", "max-age=1, stale-if-error=9"),
    location="header",
    errors=(INVALID_CACHE_CONTROL,),
)

BLOCKING: Final = (INDEX, WAIT)
CONSISTENCY: Final = (STALE, CONSISTENT, LEADER, MAX_STALE, CACHE_CONTROL)
#: Parameters of every read of the replicated state.
READ: Final = (DATACENTER, *BLOCKING, *CONSISTENCY)

# Listings

FILTER: Final = Parameter(
    "filter",
    'Return only the items that match this expression: `ServicePort == 80 and "v1" in Tags`.',
    errors=(
        ErrorResponse(400, f"{TOO_LARGE}: …"),
        ErrorResponse(500, "Failed to create boolean expression evaluator: …"),
    ),
)
NEAR: Final = Parameter(
    "near", "Sort by round-trip time from this node; `_agent` is the responding agent's node."
)
NODE_META: Final = Parameter(
    "node-meta", "Return only nodes with this metadata, `key:value`.", repeated=True
)
TAG: Final = Parameter("tag", "Return only services with this tag.", repeated=True)
NULL_TAGS: Final = QueryFlag("null-tags", "Show tags that were never set as null, not as `[]`.")

# Writes

CAS: Final = uint_parameter(
    "cas", "Write only if this is the index of the last change; 0: only if nothing exists yet."
)
WRITTEN: Final = SuccessResponse(bool, "Whether it was written")
ENABLE: Final = Parsed(
    "enable",
    "True switches maintenance mode on, false switches it off.",
    BOOLEAN,
    parse=parse_bool,
    parses_empty=True,
    missing=ErrorResponse(400, "Missing value for enable"),
    invalid=ErrorResponse(400, 'Invalid value for enable: "…"'),
)
DRY_RUN: Final = QueryFlag(
    "dry-run", "Write nothing. Answer 204 if the write would succeed, else with its error."
)
WOULD_WRITE: Final = SuccessResponse(about="With `dry-run`: the write would succeed", status=204)
REASON: Final = Parsed(
    "reason",
    "The reason for the change, for the timeline, the versions of keys, and plugins.",
    {"type": "string", "maxLength": REASON_CHARACTERS_MAX},
    parse=_parse_reason,
    invalid=ErrorResponse(400, f"reason is longer than {REASON_CHARACTERS_MAX} characters"),
)
