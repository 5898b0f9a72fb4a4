"""The types of watches, and the data that their handlers get.

Handlers get the objects of the HTTP API as Consul's Go client encodes them; only the differences
are described here. All functions work on parsed JSON; the command line and the agent
share them. Source: the API documentation, and recorded output of `watch`.
"""

import json
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from registry.characters import fold
from registry.enums import Resource, WatchKind, is_one_of
from registry.values.text.paths import key_path

#: How many event ids a watch remembers. This is more than an agent lists or gossip can resend.
_SEEN_EVENTS_MAX = 2048


class WatchType(NamedTuple):
    """The endpoint and parameters of a type of watch.

    `required` names the parameter whose value is appended to `path`, such as "key".
    """

    path: str  # "": the type needs the service mesh, which is not supported
    required: str = ""
    optional: tuple[str, ...] = ()


WATCH_TYPES: Final[dict[WatchKind, WatchType]] = {
    "key": WatchType("/v1/kv/", "key", ("stale",)),
    "keyprefix": WatchType("/v1/kv/", "prefix", ("stale",)),
    "services": WatchType("/v1/catalog/services", optional=("stale", "filter")),
    "nodes": WatchType("/v1/catalog/nodes", optional=("stale", "filter")),
    "service": WatchType(
        "/v1/health/service/", "service", ("stale", "tag", "passingonly", "filter")
    ),
    "instances": WatchType(
        "/v1/health/services", optional=("stale", "tag", "passingonly", "filter")
    ),
    "checks": WatchType("/v1/health/", optional=("stale", "service", "state", "filter")),
    "event": WatchType("/v1/event/list", optional=("name",)),
    "appconfig": WatchType("/v1/appconfig/", "app", ("stale", "profile")),
    "connect_roots": WatchType(""),
    "connect_leaf": WatchType("", "service"),
    "agent_service": WatchType("/v1/agent/service/", "service_id"),
}
PARAMETERS: Final = {name for _, one, more in WATCH_TYPES.values() for name in (one, *more) if name}

#: Watch type -> the ACL resource to which the watch's subject belongs.
RESOURCES: Final[dict[WatchKind, Resource]] = {
    "key": "key",
    "keyprefix": "key",
    "services": "service",
    "nodes": "node",
    "service": "service",
    "instances": "service",
    "checks": "service",
    "event": "event",
    "agent_service": "service",
    "appconfig": "key",
}

#: The fields of a check definition in the Go client, with their values if a check has none.
NO_DEFINITION: Final = {
    "Interval": "0s",
    "Timeout": "0s",
    "DeregisterCriticalServiceAfter": "0s",
    "HTTP": "",
    "Header": None,
    "Method": "",
    "Body": "",
    "TLSSkipVerify": False,
    "TCP": "",
}
#: Field orders in which Consul's Go client differs from the API, for keys and for services.
_KEY_ORDER = ("Key", "CreateIndex", "ModifyIndex", "LockIndex", "Flags", "Value", "Session")
_SERVICE_ORDER = ("Kind", "ID", "Service", "Tags", "Meta", "Port")


def watch_error(kind: str, given: Mapping[str, Any]) -> str | None:
    """Return why a watch of this type cannot have these parameters, or None."""
    if not is_one_of(kind, WATCH_TYPES):
        return f"Unsupported watch type: {kind}"
    _, required, optional = WATCH_TYPES[kind]
    if required and required not in given:
        return f"Must specify a single {required} to watch"
    if kind == "checks" and "service" in given and "state" in given:
        return "Cannot specify service and state"
    if foreign := sorted(given.keys() - {required, *optional}):
        return f"Invalid parameters: [{' '.join(foreign)}]"
    return None


def needs_nodes(kind: WatchKind, expression: str) -> bool:
    """Whether a watch with this filter needs `node:read` besides its entry in `RESOURCES`."""
    return kind in ("service", "instances", "checks") or (kind == "services" and bool(expression))


def endpoint(kind: WatchKind, given: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """The path and the query parameters for a valid watch."""
    path, required, _ = WATCH_TYPES[kind]
    if kind == "checks":
        service = given.get("service")
        state = given.get("state", "any")
        path = key_path(path, "checks", service) if service else key_path(path, "state", state)
    elif required:
        name = given[required]  # Consul's client drops one slash before a key
        path = key_path(path, name.removeprefix("/") if path == "/v1/kv/" else name)
    return path, {
        "recurse": kind == "keyprefix",
        "tag": list(given.get("tag", ())),
        "passing": given.get("passingonly"),
        "name": given.get("name"),
        "profile": list(given.get("profile", ())),
        "filter": given.get("filter"),
    }


def for_handler(kind: WatchKind, answer: Any) -> Any:
    """Convert an endpoint's JSON (None for a 404) into the data that a watch handler receives."""
    match kind:
        case "key":
            return _key(answer[0]) if answer else None
        case "keyprefix":
            return [_key(entry) for entry in answer or []] or None
        case "services":
            return dict(sorted((answer or {}).items()))
        case "service":
            return [_instance(entry) for entry in answer or []]
        case "instances":
            return by_service(map(_instance, answer or []), lambda row: row["Service"]["Service"])
        case "checks":
            return [_check(check) for check in answer or []]
        case "nodes" | "event":
            return answer or []
    return answer


def by_service[Row](rows: Iterable[Row], name_of: Callable[[Row], str]) -> dict[str, list[Row]]:
    """Group instances by service. Letter case does not count, and the first spelling names it."""
    names: dict[str, str] = {}
    groups: dict[str, list[Row]] = {}
    for row in rows:
        name = name_of(row)
        groups.setdefault(names.setdefault(fold(name), name), []).append(row)
    return groups


def _key(entry: Mapping[str, Any]) -> dict[str, Any]:
    return {name: entry.get(name, "") for name in _KEY_ORDER}


def _instance(entry: Mapping[str, Any]) -> dict[str, Any]:
    given = entry["Service"]
    service = {name: given[name] for name in _SERVICE_ORDER if name in given} | given
    for name in ("Proxy", "Connect"):  # the Go client puts these fields last
        service[name] = service.pop(name, {})
    return {**entry, "Service": service, "Checks": for_handler("checks", entry["Checks"])}


def _check(check: Mapping[str, Any]) -> dict[str, Any]:
    given = check.get("Definition") or {}
    definition = {name: given.get(name, unset) for name, unset in NO_DEFINITION.items()}
    return {**check, "Definition": definition | given}


def event_index(event_id: str) -> int:
    """Return the blocking index of an event list: the XOR of the halves of its last event's id."""
    number = uuid.UUID(event_id).int
    return (number >> 64) ^ (number & (1 << 64) - 1)


class SeenEvents:
    """The ids of the latest events that a watch must not pass to its handler again."""

    def __init__(self, ids: Iterable[str] = ()) -> None:
        self._ids = dict.fromkeys(ids)

    def take_new(self, events: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
        """Return the events that were not seen before. They count as seen from now on."""
        new = [event for event in events if event["ID"] not in self._ids]
        self._ids.update(dict.fromkeys(event["ID"] for event in new))
        for oldest in list(islice(self._ids, max(0, len(self._ids) - _SEEN_EVENTS_MAX))):
            del self._ids[oldest]
        return new


#: Characters that Go's JSON encoder escapes although JSON does not require it.
_ESCAPED = "<>&\u2028\u2029"


def _escaped(text: str) -> str:
    for sign in _ESCAPED:  # many times faster than `str.translate`
        text = text.replace(sign, f"\\u{ord(sign):04x}")
    return text


def encode(data: Any, *, indent: int | str | None = None) -> str:
    """Encode as JSON exactly like Go: compact or indented, with `<`, `>` and `&` escaped."""
    separators = (",", ": ") if indent else (",", ":")
    text = json.dumps(data, indent=indent, separators=separators, ensure_ascii=False)
    return _escaped(text)


def reencode(document: bytes, *, indent: int = 0) -> str:
    """Lay out a JSON document like `encode`. Its numbers stay as written, such as `19.90`."""
    import msgspec  # imported here: not every command needs it

    return _escaped(msgspec.json.format(document, indent=indent or -1).decode())
