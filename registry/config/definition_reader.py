"""Reads definitions of services, checks and watches from files and from HTTP bodies.

- Files use snake_case; upper and lower case are equal, underscores are significant. Checks also
  accept a few old CamelCase names (compatibility.md, sections 4.1, 4.6, 4.7). Durations are text
  with a unit.
- HTTP bodies use CamelCase, compared without case as in Go, and those snake_case names that the API
  has always accepted. Durations are text or numbers of nanoseconds.

One table has the names for both; check types declare the names of their own fields. An unknown
member or a value of the wrong type raises `KeyProblem` (a `ConfigError`); over HTTP its reason
follows `Request decode failed: `. `registry.config.definition_rules` then validates the values.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import lru_cache
from itertools import chain
from typing import Any, Literal, NamedTuple, TypeVar

from msgspec.structs import replace

from registry.config import keys as config_keys
from registry.config.check_types import builtin_types, check_key
from registry.config.definitions import CheckDefinition, ServiceDefinition, WatchDefinition
from registry.config.keys import KeyProblem, plain
from registry.hooks import CheckField, CheckType
from registry.values.absent_features import absence_reason, is_absent
from registry.values.catalog import ServiceAddress, ServicePort, Weights
from registry.values.durations import SECOND, parse_duration

DefinitionOrigin = Literal["file", "http"]
T = TypeVar("T")


class _Field(NamedTuple):
    """A member of a definition: the field it fills, its kind, and its names in lower case."""

    target: str  # "" = accepted, but without effect
    kind: str
    file: tuple[str, ...]
    http: tuple[str, ...]


def _field(target: str, kind: str, file: str | None = None, http: str | None = None) -> _Field:
    """Names default to `target` in files, and to `target` without underscores over HTTP."""
    base = target.removesuffix("_ns")
    file_names = (base,) if file is None else tuple(file.split())
    http_names = (base.replace("_", ""),) if http is None else tuple(http.split())
    return _Field(target, kind, file_names, http_names)


_SERVICE = (
    _field("name", "string"),
    _field("id", "string"),
    _field("tags", "strings"),
    _field("address", "string"),
    _field("tagged_addresses", "addresses", http="taggedaddresses tagged_addresses"),
    _field("meta", "map"),
    _field("port", "int"),
    _field("ports", "ports"),
    _field("kind", "string"),
    _field("check", "check"),
    _field("checks", "checks"),
    _field("token", "string"),
    _field("weights", "weights"),
    _field("enable_tag_override", "bool", http="enabletagoverride enable_tag_override"),
    _field("proxy", "proxy"),
    _field("connect", "connect"),
)

#: Fields of all checks. The check types declare the others.
_CHECK = (
    _field("name", "string"),
    _field("notes", "string"),
    _field("token", "string"),
    _field("status", "string"),
    _field("interval_ns", "duration"),
    _field("timeout_ns", "duration"),
    _field("output_max_size", "int"),
    _field("success_before_passing", "int"),
    _field("failures_before_critical", "int"),
    _field("failures_before_warning", "int"),
    _field(
        "deregister_critical_service_after_ns",
        "duration",
        file="deregister_critical_service_after deregistercriticalserviceafter",
        http="deregistercriticalserviceafter deregister_critical_service_after",
    ),
    _field("", "string", file="", http="proxyhttp proxygrpc"),
)

_TOP_CHECK = (
    *_CHECK,
    _field("id", "string"),
    _field("service_id", "string", file="service_id serviceid", http="serviceid service_id"),
)

# A check inside a service belongs to that service, so its own service id is ignored.
_SERVICE_CHECK = (
    *_CHECK,
    _field("id", "string", http="checkid"),
    _field("", "string", file="service_id serviceid", http="serviceid service_id"),
)

_WEIGHTS = (_field("passing", "int"), _field("warning", "int"))
_ADDRESS = (_field("address", "string"), _field("port", "int"))
_PORT = (_field("name", "string"), _field("port", "int"), _field("default", "bool"))

#: Mesh members in the spelling of the API. They are stored and returned; files may use snake_case.
_MESH_GATEWAY: dict[str, Any] = {"Mode": "string"}
_UPSTREAM: dict[str, Any] = {
    "DestinationType": "string",
    "DestinationNamespace": "string",
    "DestinationName": "string",
    "Datacenter": "string",
    "LocalBindAddress": "string",
    "LocalBindPort": "int",
    "Config": "open",
    "MeshGateway": _MESH_GATEWAY,
}
_EXPOSE: dict[str, Any] = {
    "Checks": "bool",
    "Port": "int",
    "Paths": [
        {
            "ListenerPort": "int",
            "Path": "string",
            "Protocol": "string",
            "LocalPathPort": "int",
            "ParsedFromCheck": "bool",
        }
    ],
}
_PROXY: dict[str, Any] = {
    "DestinationServiceName": "string",
    "DestinationServiceID": "string",
    "LocalServiceAddress": "string",
    "LocalServicePort": "int",
    "Config": "open",
    "Upstreams": [_UPSTREAM],
    "MeshGateway": _MESH_GATEWAY,
    "Expose": _EXPOSE,
}
_CONNECT: dict[str, Any] = {"Native": "bool", "SidecarService": "open"}


@lru_cache(maxsize=4)
def _declared(check_types: tuple[CheckType, ...]) -> tuple[_Field, ...]:
    """Return the fields that these types declare. If several declare one, the first wins."""
    found: dict[str, _Field] = {}
    fields = (kind.fields or (CheckField(kind.key, "any"),) for kind in check_types)
    for each in chain.from_iterable(fields):
        name, timed = each.name.casefold(), f"{each.name}_ns"
        target = timed if timed in CheckDefinition.__struct_fields__ else each.name
        http = (name.replace("_", ""), *each.http_names)
        if target not in CheckDefinition.__struct_fields__:
            http = (*http, name)
        found.setdefault(each.name, _Field(target, each.kind, (name, *each.file_names), http))
    return tuple(found.values())


def _http_members(fields: tuple[_Field, ...], **renamed: str) -> dict[str, Any]:
    names = {field: renamed.get(field.target, field.target) for field in fields if field.http}
    return {name.removesuffix("_ns"): field.kind for field, name in names.items() if name}


#: Members of HTTP bodies, by type of object, without the fields that check types declare. The key
#: is the member's name in snake_case, or its API name if it has capitals. The value is its kind, or
#: another type of this table.
HTTP_MEMBERS: Mapping[str, Mapping[str, Any]] = {
    "service": _http_members(_SERVICE),
    "check": _http_members(_SERVICE_CHECK, id="check_id"),
    "top_check": _http_members(_TOP_CHECK),
    "weights": _http_members(_WEIGHTS),
    "address": _http_members(_ADDRESS),
    "port": _http_members(_PORT),
    "proxy": _PROXY,
    "connect": _CONNECT,
}


def read_service(
    mapping: Any,
    *,
    source: DefinitionOrigin,
    where: str = "service",
    check_types: Iterable[CheckType] = (),
) -> ServiceDefinition:
    """Return the service that `mapping` defines; its `name` is "" if missing.

    `check_types` are all check types, by default the built-in ones. Over HTTP `Check` comes before
    `Checks`, in files after it.
    """
    read = _Reading(source, check_types)
    found = read.members(mapping, _SERVICE, where, "structs.ServiceDefinition")
    # Templates often leave an empty `check`, which means none. An empty one in `checks` is an
    # error.
    check = found.pop("check", CheckDefinition())
    one = [] if check == CheckDefinition() else [check]
    many = found.pop("checks", [])
    found["checks"] = tuple([*one, *many] if source == "http" else [*many, *one])
    return ServiceDefinition(name=found.pop("name", ""), **found)


def read_check(
    mapping: Any,
    *,
    source: DefinitionOrigin,
    where: str = "check",
    check_types: Iterable[CheckType] = (),
) -> CheckDefinition:
    """Return a check that is defined outside a service."""
    return _Reading(source, check_types).check(mapping, _TOP_CHECK, where)


def read_watch(
    mapping: Any,
    *,
    source: DefinitionOrigin = "file",
    where: str = "watch",
    handlers: Collection[str] = (),
) -> WatchDefinition:
    """Return the watch that `mapping` defines. Raises `KeyProblem` if it is invalid.

    `handlers` are the keys of watch handlers from plugins. Unlike services and checks, watches are
    validated here, because the known members depend on the type (compatibility.md, section 4.8).
    """
    read = _Reading(source, ())
    given = {name.casefold(): value for name, value in read.object(where, mapping).items()}
    kind = read.value("string", _below(where, "type"), given.pop("type", ""))
    if not kind:
        raise KeyProblem(where, f"{where}: a watch needs a type")
    if kind not in _WATCHES:
        raise KeyProblem(where, f"{where}: unknown watch type {kind!r}; known: {_WATCH_TYPES}")
    values = _watch_handler(read, where, given, handlers)
    for name, (target, value_kind) in (_WATCH_COMMON | _WATCHES[kind]).items():
        value = given.pop(name, None)
        if value is not None:
            values[target] = read.value(value_kind, _below(where, name), value)
    if given:
        names = " ".join(sorted(given))
        raise KeyProblem(_below(where, min(given)), f"{where}: Invalid parameters: [{names}]")
    for name in _WATCH_REQUIRED.get(kind, ()):
        if not values.get(name):
            raise KeyProblem(where, f"{where}: a watch of type {kind} needs a {name}")
    if kind == "checks" and values.get("service") and values.get("state"):
        raise KeyProblem(where, f"{where}: a watch of checks takes a service or a state, not both")
    return WatchDefinition(type=kind, **values)


class _Reading:
    """Reads one definition, according to the rules of its source."""

    def __init__(self, source: DefinitionOrigin, check_types: Iterable[CheckType]) -> None:
        self._source = source
        self._check_types = tuple(check_types) or builtin_types()
        self._readers = _HTTP_READERS if source == "http" else _FILE_READERS
        self._compound: dict[str, Callable[[str, Any], Any]] = {
            "check": lambda path, value: self.check(value, _SERVICE_CHECK, path),
            "checks": self._checks,
            "weights": self._weights,
            "addresses": self._addresses,
            "ports": self._ports,
            "header": self._header,
            "tags": self._tags,
            "proxy": lambda path, value: self._mesh(path, value, _PROXY),
            "connect": lambda path, value: self._mesh(path, value, _CONNECT),
            "any": lambda path, value: plain(value),
        }

    def value(self, kind: str, path: str, value: Any) -> Any:
        if kind in self._compound:
            return self._compound[kind](path, value)
        read = self._readers[kind](path, value)
        return tuple(read) if kind == "strings" else read

    def object(self, path: str, value: Any, name: str = "") -> Mapping[str, Any]:
        if self._source == "file":
            return config_keys.read_object(path, value)
        if not isinstance(value, Mapping):
            raise _cannot_unmarshal(path, value, name or "map[string]interface {}")
        return value

    def items(self, path: str, value: Any) -> list[Any]:
        if self._source == "file":
            return config_keys.read_list(path, value)
        if not isinstance(value, list):
            raise _cannot_unmarshal(path, value, "[]interface {}")
        return value

    def members(
        self, mapping: Any, fields: tuple[_Field, ...], where: str, type_name: str
    ) -> dict[str, Any]:
        """Return the values of all members that are set, by target. The last member of a target
        wins."""
        known = {name: field for field in fields for name in getattr(field, self._source)}
        found: dict[str, Any] = {}
        for written, value in self.object(where, mapping, type_name).items():
            name, path = written.casefold(), _below(where, written)
            field = known.get(name)
            if field is None and is_absent(written, value):
                continue
            if field is None:
                raise self.unknown(path, written)
            if value is not None:
                read = self.value(field.kind, path, value)
                if field.target:
                    found[field.target] = read
        return found

    def unknown(self, path: str, written: str) -> KeyProblem:
        if self._source == "http":
            return KeyProblem(path, f'json: unknown field "{written}"{absence_reason(written)}')
        return KeyProblem(path, f"invalid config key {path}{absence_reason(written)}")

    def check(self, value: Any, fields: tuple[_Field, ...], path: str) -> CheckDefinition:
        fields = (*_declared(self._check_types), *fields)
        found = self.members(value, fields, path, "structs.CheckDefinition")
        others = [name for name in found if name not in CheckDefinition.__struct_fields__]
        values = {name: found.pop(name) for name in others}
        check = CheckDefinition(**found)
        return self._with_settings(check, values) if values else check

    def _with_settings(self, check: CheckDefinition, values: dict[str, Any]) -> CheckDefinition:
        """Return the check with the values of its type that `CheckDefinition` has no fields for.

        If they select several types, the last one wins.
        """
        kinds = {kind.key: kind for kind in self._check_types}
        key = next((name for name in reversed(values) if name in kinds and values[name] != ""), "")
        kind = kinds.get(key or check_key(check))
        names = {field.name for field in kind.fields} if kind else set()
        settings = {name: value for name, value in values.items() if name in names}
        if key and not names:
            settings = values[key] if isinstance(values[key], dict) else {key: values[key]}
        return replace(check, plugin_type=key, plugin_settings=settings)

    def _checks(self, path: str, value: Any) -> list[CheckDefinition]:
        return [
            self.check(item, _SERVICE_CHECK, f"{path}[{number}]")
            for number, item in enumerate(self.items(path, value))
            if item is not None
        ]

    def _weights(self, path: str, value: Any) -> Weights:
        found = self.members(value, _WEIGHTS, path, "structs.Weights")
        # A missing weight is 0 over HTTP (rejected for passing) and 1 in files.
        missing = 0 if self._source == "http" else 1
        return Weights(found.get("passing", missing), found.get("warning", missing))

    def _addresses(self, path: str, value: Any) -> dict[str, ServiceAddress]:
        return {
            name: ServiceAddress(
                **(
                    dict[str, Any](address="")
                    | self.members(item, _ADDRESS, f"{path}[{name}]", "structs.ServiceAddress")
                )
            )
            for name, item in self.object(path, value).items()
            if item is not None
        }

    def _ports(self, path: str, value: Any) -> tuple[ServicePort, ...]:
        given = [
            self.members(item or {}, _PORT, f"{path}[{number}]", "structs.ServicePort")
            for number, item in enumerate(self.items(path, value))
        ]
        return tuple(
            ServicePort(each.get("name", ""), each.get("port", 0), each.get("default", False))
            for each in given
        )

    def _header(self, path: str, value: Any) -> dict[str, list[str]]:
        return {
            name: list(self.value("strings", f"{path}[{name}]", item))
            for name, item in self.object(path, value).items()
            if item is not None
        }

    def _tags(self, path: str, value: Any) -> tuple[str, ...]:
        return (value,) if isinstance(value, str) else self.value("strings", path, value)

    def _mesh(self, path: str, value: Any, members: dict[str, Any]) -> dict[str, Any]:
        """Return `value` in the spelling of the API; case and underscores are ignored here."""
        names = {name.casefold(): name for name in members}
        found: dict[str, Any] = {}
        for written, item in self.object(path, value).items():
            name = names.get(written.casefold().replace("_", ""))
            if name is None and members is _CONNECT and self._source == "http":
                continue  # only here does the API ignore unknown members
            if name is None:
                raise self.unknown(_below(path, written), written)
            if item is None:
                continue
            kind, below = members[name], _below(path, written)
            if kind == "open":
                found[name] = plain(self.object(below, item))
            elif isinstance(kind, dict):
                found[name] = self._mesh(below, item, kind)
            elif isinstance(kind, list):
                found[name] = [
                    self._mesh(f"{below}[{number}]", entry, kind[0])
                    for number, entry in enumerate(self.items(below, item))
                ]
            else:
                found[name] = self.value(kind, below, item)
        return found


def _below(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name


def _cannot_unmarshal(path: str, value: Any, expected: str) -> KeyProblem:
    if isinstance(value, bool):
        what = "bool"
    elif isinstance(value, (int, float)):
        what = "number"
    elif isinstance(value, str):
        what = "string"
    else:
        what = "object" if isinstance(value, Mapping) else "array" if value is not None else "null"
    field = path.partition(".")[2]
    target = f"Go struct field {field}" if field else "Go value"
    return KeyProblem(path, f"json: cannot unmarshal {what} into {target} of type {expected}")


def _http_value(expected: str, types: tuple[type, ...]) -> Callable[[str, Any], Any]:
    def read(path: str, value: Any) -> Any:
        # In Python a bool is an int, in JSON it is not.
        if not isinstance(value, types) or (isinstance(value, bool) and bool not in types):
            raise _cannot_unmarshal(path, value, expected)
        return value

    return read


def _http_int(path: str, value: Any) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not -(1 << 63) <= value < 1 << 63:
        raise _cannot_unmarshal(path, value, "int")
    return value


def _http_duration(path: str, value: Any) -> int:
    """Return nanoseconds of a number or of text with a unit; 0 for other types, as in Consul."""
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        if not -(1 << 63) <= value < 1 << 63:
            raise _cannot_unmarshal(path, value, "time.Duration")
        return int(value)
    if not isinstance(value, str):
        return 0
    try:
        return parse_duration(value)
    except ValueError as error:
        raise KeyProblem(path, str(error)) from None


def _http_strings(path: str, value: Any) -> list[str]:
    if not isinstance(value, list):
        raise _cannot_unmarshal(path, value, "[]string")
    # Go decodes null in a list of strings as "".
    return ["" if item is None else _http_string(path, item) for item in value]


def _http_map(path: str, value: Any) -> dict[str, str]:
    if not isinstance(value, Mapping):
        raise _cannot_unmarshal(path, value, "map[string]string")
    return {name: "" if item is None else _http_string(path, item) for name, item in value.items()}


_http_string = _http_value("string", (str,))

_HTTP_READERS: dict[str, Callable[[str, Any], Any]] = {
    "string": _http_string,
    "bool": _http_value("bool", (bool,)),
    "int": _http_int,
    "duration": _http_duration,
    "strings": _http_strings,
    "map": _http_map,
}

_FILE_READERS: dict[str, Callable[[str, Any], Any]] = {
    "string": config_keys.read_string,
    "bool": config_keys.read_bool,
    "int": config_keys.read_int,
    "duration": config_keys.read_duration,
    "strings": config_keys.read_strings,
    "map": config_keys.read_map,
}

#: Members of a watch, for all types and for each type: name -> (field, kind).
_STALE = {"stale": ("stale", "bool")}
_WATCH_COMMON: dict[str, tuple[str, str]] = {
    "datacenter": ("datacenter", "string"),
    "token": ("token", "string"),
}
_WATCHES: dict[str, dict[str, tuple[str, str]]] = {
    "key": _STALE | {"key": ("key", "string")},
    "keyprefix": _STALE | {"prefix": ("prefix", "string")},
    "services": _STALE,
    "nodes": _STALE,
    "service": _STALE
    | {
        "service": ("service", "string"),
        "tag": ("tags", "tags"),
        "passingonly": ("passing_only", "bool"),
    },
    "checks": _STALE | {"service": ("service", "string"), "state": ("state", "string")},
    "event": {"name": ("name", "string")},
    "connect_roots": {},
    "connect_leaf": {"service": ("service", "string")},
    "agent_service": {"service_id": ("service_id", "string")},
}
_WATCH_TYPES = ", ".join(_WATCHES)
_WATCH_REQUIRED = {
    "key": ("key",),
    "keyprefix": ("prefix",),
    "service": ("service",),
    "connect_leaf": ("service",),
    "agent_service": ("service_id",),
}
_BUILT_IN_HANDLERS = ("args", "handler", "http_handler_config")
_HTTP_HANDLER = {
    "path": ("http_path", "string"),
    "method": ("http_method", "string"),
    "header": ("http_header", "header"),
    "timeout": ("http_timeout_ns", "duration"),
    "tls_skip_verify": ("http_tls_skip_verify", "bool"),
}


def _watch_handler(
    read: _Reading, where: str, given: dict[str, Any], handlers: Collection[str]
) -> dict[str, Any]:
    """Remove the handler from `given` and return it: args, handler, HTTP, or one of a plugin.

    Raises `KeyProblem` unless there is exactly one.
    """
    kind = read.value("string", _below(where, "handler_type"), given.pop("handler_type", ""))
    if kind not in ("", "script", "http"):
        raise KeyProblem(where, f"{where}: handler_type must be script or http, not {kind!r}")
    named = {name.casefold(): name for name in handlers if name not in _BUILT_IN_HANDLERS}
    found = [name for name in (*_BUILT_IN_HANDLERS, *named) if given.get(name) is not None]
    if kind:
        wanted = ("http_handler_config",) if kind == "http" else ("args", "handler")
        if not any(name in wanted for name in found):
            raise KeyProblem(where, f"{where}: handler_type {kind} needs {' or '.join(wanted)}")
    if len(found) != 1:
        problem = "has several handlers" if found else "has no handler"
        raise KeyProblem(where, f"{where}: the watch {problem}; give args or http_handler_config")
    name, path = found[0], _below(where, found[0])
    value = given.pop(name)
    if name in named:
        settings = plain(value)
        if not isinstance(settings, dict):
            settings = {named[name]: settings}
        return {"plugin_handler": named[name], "plugin_settings": settings}
    if name != "http_handler_config":
        handler = read.value("strings" if name == "args" else "string", path, value)
        if not handler:
            raise KeyProblem(path, f"{path} must not be empty")
        return {name: handler}
    return _http_handler(read, path, value)


def _http_handler(read: _Reading, where: str, value: Any) -> dict[str, Any]:
    values: dict[str, Any] = {"http_timeout_ns": 10 * SECOND}
    for written, item in read.object(where, value).items():
        path = _below(where, written)
        if written.casefold() not in _HTTP_HANDLER:
            raise KeyProblem(path, f"invalid config key {path}")
        target, kind = _HTTP_HANDLER[written.casefold()]
        if item is not None:
            values[target] = read.value(kind, path, item)
    if not values.get("http_path"):
        raise KeyProblem(where, f"{where}: needs a path, the URL to call")
    if not values["http_path"].lower().startswith(("http://", "https://")):
        raise KeyProblem(where, f"{where}.path: {values['http_path']!r} is not an HTTP URL")
    return values
