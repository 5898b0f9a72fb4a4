"""Size limits for requests, and for the parts of them that appear in logs and errors.

This is the only table of such limits; the page limits.md is generated from it. A size is
validated before the work that grows with it: bytes before they are read, the shape of JSON before
it is decoded, names and lists before a record is stored.

Applying a command never depends on a limit, and neither does reading or deleting what is stored.
"""

import re
from collections.abc import Collection
from typing import Any, Final, NamedTuple

import msgspec

from registry.errors import TooLarge


class Limit(NamedTuple):
    """A size limit: `subject` may have at most `maximum` of `unit`, such as 1024 "bytes"."""

    subject: str
    maximum: int
    unit: str

    def error(self, where: str = "") -> TooLarge:
        """Return the error for a size above the maximum. `where` names a field."""
        return TooLarge(f"Too large: {self.excess(where)}")

    def excess(self, where: str = "") -> str:
        """Say what is too large, and name the maximum."""
        subject = f"{self.subject} in {where[:64]}" if where else self.subject
        return f"{subject}; use at most {self.maximum} {self.unit}"

    def validate(self, size: int, where: str = "") -> None:
        """Raise `TooLarge` if the size is above the maximum."""
        if size > self.maximum:
            raise self.error(where)


# HTTP. The URL has room for a key in which each byte is escaped.
URL: Final = Limit("URL", 64 << 10, "bytes")
PARAMETERS: Final = Limit("query string", 1024, "parameters")
#: The default of `http_config.max_header_bytes`.
HEAD: Final = Limit("request head", 128 << 10, "bytes")
HEADERS: Final = Limit("list of headers", 1000, "headers")
#: Values, transactions, releases and snapshots have their own limits.
BODY: Final = Limit("request body", 1 << 20, "bytes")
JSON_VALUES: Final = Limit("JSON body", 32_768, "values")
NESTING: Final = Limit("nesting", 128, "levels")

# Other inputs. An RPC call must have room for a full JSON body, plus what the agent adds.
#: A snapshot travels in pieces, and a raised limit for values adds to this.
CALL: Final = Limit("call to a server", 2 << 20, "bytes")
CALL_VALUES: Final = Limit("content of a call", 65_536, "values")
#: All keys of maps that are not strings, because their hashes can be made to collide.
CALL_NUMBER_KEYS: Final = Limit("list of number keys in a call", 1024, "keys")
#: Its names and parameters together.
BLOCKING_READ: Final = Limit("blocking read", 64 << 10, "bytes")
DNS_QUERY: Final = Limit("DNS query", 4096, "bytes")

# Records. Checks get longer names, because a check's default id and name include its service's.
#: Of a node, service, session, query or entry; also an address.
NAME: Final = Limit("name or id", 1024, "bytes")
CHECK_NAME: Final = Limit("name or id of a check", 2048, "bytes")
KEY: Final = Limit("key", 16 << 10, "bytes")
DEFINITION: Final = Limit("definition of a service or check", 1 << 20, "bytes")
#: Such as the tags or the checks of a service.
LIST: Final = Limit("list or map", 1024, "items")
#: Limits the size of a service's tags multiplied by its number of checks, because the catalog
#: copies the tags into each check.
COPIED_TAGS: Final = Limit("tags of a service times its checks", 4 << 20, "bytes")
# See `registry.state.limits.validate_node_work`.
#: For a write with several changes that each cost as much as their whole node.
#: This many steps take about half a second.
NODE_WORK: Final = Limit("node checks in one write times their node's size", 250_000, "steps")
TRANSACTION: Final = Limit("transaction", 128, "operations")
TOPICS: Final = Limit("stream", 100, "topics")
SERVICES: Final = Limit("read or stream of many services", 500, "services")

# Languages
DURATION: Final = Limit("duration", 64, "characters")
#: Also its regular expressions together, with their repetitions written out.
FILTER: Final = Limit("filter", 8192, "characters")
EXPRESSION_NESTING: Final = Limit("nesting of a filter or of HCL", 64, "levels")
#: Also with its repetitions written out: `a{2,4}` is treated as `aaa?a?`.
PATTERN: Final = Limit("regular expression", 4096, "characters")
#: Such as `\pL`; in a filter, all expressions together.
PATTERN_CLASSES: Final = Limit("regular expression", 32, "Unicode classes")
PATTERN_GROUPS: Final = Limit("regular expression", 64, "capturing groups")
#: RE2 instructions times bytes, and as much again for every four groups.
MATCH: Final = Limit("regular expression times its text", 5_000_000, "steps")
#: For a filter that is applied in a thread. Any accepted filter can search a check's usual output.
FILTER_MATCH: Final = Limit("costly filter times its text", 250_000_000, "steps")
FILTER_PATTERNS: Final = Limit("regular expressions of a filter", 50_000, "RE2 instructions")
#: Of a prepared query, for the name with which it is used.
TEMPLATE: Final = Limit("variables of a template with their values", 64 << 10, "characters")
RULES: Final = Limit("ACL rules", 128 << 10, "characters")

# Output
#: A longer value is shortened.
QUOTED: Final = Limit("value in a log line", 2048, "characters")
#: A longer message is shortened in the middle.
MESSAGE: Final = Limit("log message or error text", 8192, "characters")

#: The fields of records, commands and queries that hold a name, and those that hold a key.
_NAME_FIELDS: Final = frozenset(
    {"id", "name", "node", "service", "service_id", "service_name", "check_id", "session"}
    | {"address", "datacenter", "gateway", "kind", "near", "status", "region", "zone"}
)
_KEY_FIELDS: Final = frozenset(("key", "prefix"))

_TEXTS: Final = (str, bytes)
_COLLECTIONS: Final = (dict, list, tuple)

_CONTROL: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")


def validate_sizes(value: Any, where: str = "", levels: int = NESTING.maximum) -> int:
    """Raise `TooLarge` if any name, key, list or nesting in `value` exceeds its limit.

    Returns the total length of its strings. The value is a struct or plain data. The class of a
    struct may set another `name_limit`.
    """
    length = 0
    if isinstance(value, msgspec.Struct):
        for field in value.__struct_fields__:
            if not (part := getattr(value, field)):
                continue
            if not isinstance(part, _TEXTS):
                length += validate_sizes(part, field, levels)
                continue
            length += len(part)
            if field in _NAME_FIELDS:
                getattr(value, "name_limit", NAME).validate(_bytes_of(part), field)
            elif field in _KEY_FIELDS:
                KEY.validate(_bytes_of(part))
    elif isinstance(value, _COLLECTIONS):
        if not levels:
            raise NESTING.error(where)
        LIST.validate(len(value), where)
        for name, part in value.items() if isinstance(value, dict) else enumerate(value):
            if isinstance(part, str):
                length += len(part)
            elif part:
                length += validate_sizes(part, name if isinstance(name, str) else where, levels - 1)
    return length


def validate_copied_tags(tags: Collection[str] | None, check_count: int) -> None:
    """Raise `TooLarge` if this many checks of a service with these tags exceed `COPIED_TAGS`."""
    if tags and check_count:
        COPIED_TAGS.validate(check_count * (len(tags) + sum(map(_bytes_of, tags))))


def _bytes_of(text: str | bytes) -> int:
    is_counted = isinstance(text, bytes) or text.isascii()
    return len(text if is_counted else str(text).encode("utf-8", "replace"))


def shortened(text: str, limit: Limit = QUOTED) -> str:
    """Shorten a text to the limit by cutting its middle: an error often ends with its reason."""
    if len(text) <= limit.maximum:
        return text
    gap = f"…({len(text)} characters)…"
    end = limit.maximum // 8
    return text[: limit.maximum - len(gap) - end] + gap + text[-end:]


def printable(text: str, limit: Limit = QUOTED, *, keep: str = "") -> str:
    """Return the shortened text, with escapes for all control characters but those in `keep`."""

    def escape(found: re.Match[str]) -> str:
        return found[0] if found[0] in keep else found[0].encode("unicode_escape").decode()

    if len(text) > limit.maximum:
        text = shortened(text, limit)
    return text if text.isprintable() else shortened(_CONTROL.sub(escape, text), limit)


def escaped_json(line: str) -> str:
    """Escape the control characters that JSON itself leaves unescaped, in one line of JSON."""
    return _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", line)
