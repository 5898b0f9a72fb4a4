"""Reads definitions of services, checks and watches from files and from HTTP bodies.

- Files use snake_case; upper and lower case are equal, underscores are significant. Checks also
  accept a few old CamelCase names (definitions.md). Durations are text
  with a unit.
- HTTP bodies use CamelCase, compared without case as in Go, and those snake_case names that the API
  has always accepted. Durations are text or numbers of nanoseconds.

The members follow from the types in `registry.values.definitions`, from the mesh settings, and from
what check types declare. An unknown member or a value of the wrong type raises `InvalidKey` (a
`ConfigError`); over HTTP its reason follows `Request decode failed: `.
`registry.config.definition_rules` then validates the values.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Literal, cast

from msgspec import Struct
from msgspec.structs import fields, replace

from registry.config.check_types import BUILTIN, CheckField, CheckSyntax, check_key, syntax_of
from registry.config.dialects import DEFINITION_BODY, FILE
from registry.config.error_collector import InvalidKey
from registry.config.key_table import kind_of
from registry.enums import WatchKind, is_one_of
from registry.spelling import closest_name, did_you_mean
from registry.values.catalog import Locality, ServiceAddress, ServicePort, Weights
from registry.values.definitions import (
    CheckDefinition,
    ServiceDefinition,
    WatchDefinition,
    pack_settings,
)
from registry.values.fields.decoder import Kind, ListKind, MapKind, Member, ObjectKind
from registry.values.proxy_settings import PROXY_SETTINGS
from registry.values.text.api_names import api_name
from registry.values.watch_types import WATCH_TYPES

if TYPE_CHECKING:
    from registry.hooks import CheckType

DefinitionOrigin = Literal["file", "http"]
_DIALECTS = {"file": FILE, "http": DEFINITION_BODY}

#: The fields of an object in a definition, keyed by each accepted spelling of their names.
_Members = dict[str, Member]

#: Alternative spellings: names that files may also write without underscores, and names that HTTP
#: bodies may also write with underscores.
_JOINED_IN_FILES = ("deregister_critical_service_after", "service_id")
_SPLIT_OVER_HTTP = (*_JOINED_IN_FILES, "enable_tag_override", "tagged_addresses")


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
    kind = service_kind(source, tuple(check_types) or BUILTIN)
    return cast("ServiceDefinition", _DIALECTS[source].read(kind, mapping, where))


def read_check(
    mapping: Any,
    *,
    source: DefinitionOrigin,
    where: str = "check",
    check_types: Iterable[CheckType] = (),
) -> CheckDefinition:
    """Return a check that is defined outside a service."""
    kind = check_kind(source, tuple(check_types) or BUILTIN)
    return cast("CheckDefinition", _DIALECTS[source].read(kind, mapping, where))


@lru_cache(maxsize=8)
def service_kind(
    source: DefinitionOrigin, check_types: tuple[CheckType | CheckSyntax, ...]
) -> ObjectKind:
    """Return the schema for decoding a service definition whose checks may have these types."""
    check = check_kind(source, check_types, in_service=True)
    members = _members(
        source,
        ServiceDefinition,
        tagged_addresses=MapKind(_record(source, ServiceAddress), null_is="skipped"),
        ports=ListKind(_record(source, ServicePort), null_is="empty"),
        weights=_record(source, Weights),
        locality=_record(source, Locality),
        checks=ListKind(check, null_is="skipped"),
        proxy=_mesh(source, "Proxy"),
        connect=_mesh(source, "Connect"),
    )
    members |= _member(source, "check", check)
    return _object("ServiceDefinition", members, partial(_service, source))


def _service(source: DefinitionOrigin, /, **found: Any) -> ServiceDefinition:
    # Templates often leave an empty `check`, which means no check. An empty item of `checks` is an
    # error.
    check = found.pop("check", CheckDefinition())
    many = found.pop("checks", [])
    one = [] if check == CheckDefinition() else [check]
    found["checks"] = tuple(one + many if source == "http" else many + one)
    found["ports"] = tuple(found.get("ports", ()))
    found["locality"] = found.get("locality") or None
    return ServiceDefinition(name=found.pop("name", ""), **found)


@lru_cache(maxsize=16)
def check_kind(
    source: DefinitionOrigin,
    check_types: tuple[CheckType | CheckSyntax, ...],
    *,
    in_service: bool = False,
) -> ObjectKind:
    """Return the schema for decoding a check: the common fields, plus those of `check_types`."""
    of_types = [each.target for each in _declared(source, BUILTIN).values()]
    common = _members(source, CheckDefinition, *of_types, "plugin_type", "plugin_settings")
    if in_service:
        # The check belongs to the service around it, so its own service id is ignored.
        common |= dict.fromkeys(("service_id", "serviceid"), Member("", "string", "service_id"))
    if source == "http":
        common |= dict.fromkeys(("proxyhttp", "proxygrpc"), Member("", "string", ""))
        if in_service:
            del common["id"]
            common = {"checkid": Member("id", "string", "CheckID"), **common}
    build = partial(_check, {kind.key: kind for kind in check_types})
    return _object("CheckDefinition", _declared(source, check_types) | common, build)


def _check(kinds: Mapping[str, CheckType | CheckSyntax], /, **found: Any) -> CheckDefinition:
    """Build a check from its decoded fields.

    Fields that `CheckDefinition` lacks go into `plugin_settings`. If they select several check
    types, the last type wins.
    """
    others = [name for name in found if name not in CheckDefinition.__struct_fields__]
    values = {name: found.pop(name) for name in others}
    check = CheckDefinition(**found)
    if not values:
        return check
    key = next((name for name in reversed(values) if name in kinds and values[name] != ""), "")
    kind = kinds.get(key or check_key(check))
    names = {field.name for field in syntax_of(kind).fields} if kind else set()
    settings = {name: value for name, value in values.items() if name in names}
    if key and not names:
        settings = pack_settings(key, values[key])
    return replace(check, plugin_type=key, plugin_settings=settings)


def _declared(source: DefinitionOrigin, check_types: Iterable[CheckType | CheckSyntax]) -> _Members:
    """Return the fields that these check types declare. For a duplicate, the first type wins."""
    declared: dict[str, CheckField] = {}
    for kind in check_types:
        for each in syntax_of(kind).fields or (CheckField(kind.key, "any"),):
            declared.setdefault(each.name, each)
    members: _Members = {}
    for each in declared.values():
        name = each.name.casefold()
        timed = f"{each.name}_ns"
        target = timed if timed in CheckDefinition.__struct_fields__ else each.name
        if source == "file":
            names = [name, *each.file_names]
            spelling = name
        else:
            names = [name.replace("_", ""), *each.http_names]
            names += [] if target in CheckDefinition.__struct_fields__ else [name]
            spelling = each.api_name or api_name(each.name)
        members |= dict.fromkeys(names, Member(target, each.kind, spelling))
    return members


def _members(
    source: DefinitionOrigin, struct: type[Struct], *without: str, **stated: Kind
) -> _Members:
    """Derive schema members from the fields of `struct`, except those named in `without`.

    A member's kind follows from its annotation, unless `stated` gives another.
    """
    members: _Members = {}
    for each in fields(struct):
        if each.name not in without:
            members |= _member(source, each.name, stated.get(each.name) or kind_of(each))
    return members


def _member(source: DefinitionOrigin, target: str, kind: Kind) -> _Members:
    name = target.removesuffix("_ns")
    joined = name.replace("_", "")
    if source == "file":
        names = (name, joined) if name in _JOINED_IN_FILES else (name,)
        return dict.fromkeys(names, Member(target, kind, name))
    names = (name, joined) if name in _SPLIT_OVER_HTTP else (joined,)
    return dict.fromkeys(names, Member(target, kind, api_name(name)))


def _object(name: str, members: _Members, build: Callable[..., Any]) -> ObjectKind:
    return ObjectKind(members, build, fold=str.casefold, type_name=f"structs.{name}")


def _record(source: DefinitionOrigin, struct: type[Struct]) -> ObjectKind:
    """Return a nested object's schema. Omitted fields are zero over HTTP, and default in files."""
    zero = {each.name: each.type() for each in fields(struct) if each.required or source == "http"}
    return _object(struct.__name__, _members(source, struct), partial(struct, **zero))


def _mesh(source: DefinitionOrigin, name: str) -> Kind:
    """Return the schema of a service mesh type, such as "Proxy". It decodes to the API's names."""
    if name not in PROXY_SETTINGS:
        return {"text": "string", "any": "open"}.get(name, name)
    kinds: dict[str, Kind] = {
        each.name: each.as_type(partial(_mesh, source), ListKind, lambda _: "open")
        for each in PROXY_SETTINGS[name]
    }
    if name == "Expose":
        kinds["Port"] = "int"  # accepted by the agent's endpoints, but not by the catalog's
    members = {
        key.lower(): Member(key, kind, key if source == "http" else key.lower())
        for key, kind in kinds.items()
    }
    ignores_unknown = name == "Connect" and source == "http"
    return ObjectKind(
        members,
        fold=lambda written: written.casefold().replace("_", ""),
        ignores=lambda *_: ignores_unknown,
    )


# Watches

#: The fields of a watch by their name in files; those of `http_handler_config` begin with `http_`.
WATCH_FIELDS = {each.name.removesuffix("_ns"): each for each in fields(WatchDefinition)}
WATCH_FIELDS |= {"tag": WATCH_FIELDS["tags"], "passingonly": WATCH_FIELDS["passing_only"]}
WATCH_FIELDS |= {"profile": WATCH_FIELDS["profiles"]}
#: The keys of a watch that take a list of strings, or one string.
WATCH_LISTS = ("tag", "profile")
_BUILT_IN_HANDLERS = ("args", "handler", "http_handler_config")


def read_watch(
    mapping: Any, where: str = "watch", handlers: Collection[str] = ()
) -> WatchDefinition:
    """Return the watch that `mapping` defines in a file. Raises `InvalidKey` if it is invalid.

    `handlers` are the keys of watch handlers from plugins. Unlike services and checks, watches are
    validated here, because the known members depend on the type (definitions.md).
    """
    given = {name.casefold(): value for name, value in FILE.read("object", mapping, where).items()}
    kind = FILE.read("string", given.pop("type", ""), f"{where}.type")
    if not kind:
        raise InvalidKey(where, f"{where}: a watch needs a type")
    if not is_one_of(kind, WATCH_TYPES):
        known = ", ".join(WATCH_TYPES)
        raise InvalidKey(where, f"{where}: unknown watch type {kind!r}; known: {known}")
    required = WATCH_TYPES[kind].required
    own = watch_parameters(kind)
    _reject_unknown(where, given, (*own, "handler_type", *_BUILT_IN_HANDLERS, *handlers))
    values = _watch_handler(where, given, handlers)
    given |= {name: [given[name]] for name in WATCH_LISTS if isinstance(given.get(name), str)}
    for name in own:
        values |= _watch_field(name, f"{where}.{name}", given.pop(name, None))
    if required and not values.get(required):
        article = "an" if required == "app" else "a"
        raise InvalidKey(where, f"{where}: a watch of type {kind} needs {article} {required}")
    if values.get("service") and values.get("state"):
        raise InvalidKey(where, f"{where}: a watch of checks takes a service or a state, not both")
    return WatchDefinition(type=kind, **values)


def watch_parameters(kind: WatchKind) -> tuple[str, ...]:
    """Return the keys that a watch of this type may have, apart from its type and handler."""
    _, required, optional = WATCH_TYPES[kind]
    return tuple(filter(None, ("datacenter", "token", "always_retry", required, *optional)))


def _reject_unknown(where: str, given: Iterable[str], known: Collection[str]) -> None:
    if unknown := sorted(set(given) - {name.casefold() for name in known}):
        hint = did_you_mean(closest_name(unknown[0], known))
        hint = hint or f"; this type of watch takes {', '.join(dict.fromkeys(known))}"
        reason = f"{where}: Invalid parameters: [{' '.join(unknown)}]{hint}"
        raise InvalidKey(f"{where}.{unknown[0]}", reason)


def _watch_field(name: str, path: str, value: Any) -> dict[str, Any]:
    """Decode one key of a watch into {`WatchDefinition` field: value}, or {} if it is null."""
    field = WATCH_FIELDS.get(name)
    if field is None:
        of_http = [each.removeprefix("http_") for each in WATCH_FIELDS if each.startswith("http_")]
        hint = did_you_mean(closest_name(name.removeprefix("http_"), of_http))
        hint = hint or f"; an HTTP handler takes {', '.join(of_http)}"
        raise InvalidKey(path, f"invalid config key {path}{hint}")
    return {} if value is None else {field.name: FILE.read(kind_of(field), value, path)}


def _watch_handler(where: str, given: dict[str, Any], handlers: Iterable[str]) -> dict[str, Any]:
    """Remove the handler from `given` and return it: args, handler, HTTP, or one of a plugin.

    Raises `InvalidKey` unless there is exactly one.
    """
    kind = FILE.read("string", given.pop("handler_type", ""), f"{where}.handler_type")
    if kind not in ("", "script", "http"):
        raise InvalidKey(where, f"{where}: handler_type must be script or http, not {kind!r}")
    named = {name.casefold(): name for name in handlers if name not in _BUILT_IN_HANDLERS}
    found = [name for name in (*_BUILT_IN_HANDLERS, *named) if given.get(name) is not None]
    wanted = ("http_handler_config",) if kind == "http" else ("args", "handler")
    if kind and not any(name in wanted for name in found):
        raise InvalidKey(where, f"{where}: handler_type {kind} needs {' or '.join(wanted)}")
    if len(found) != 1:
        error = "has several handlers" if found else "has no handler"
        raise InvalidKey(where, f"{where}: the watch {error}; give args or http_handler_config")
    name = found[0]
    path = f"{where}.{name}"
    value = given.pop(name)
    if name in named:
        settings = pack_settings(named[name], FILE.read("any", value, path))
        return {"plugin_handler": named[name], "plugin_settings": settings}
    if name == "http_handler_config":
        return _http_handler(path, value)
    values = _watch_field(name, path, value)
    if not values[name]:
        raise InvalidKey(path, f"{path} must not be empty")
    return values


def _http_handler(where: str, value: Any) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for written, item in FILE.read("object", value, where).items():
        values |= _watch_field(f"http_{written.casefold()}", f"{where}.{written}", item)
    if not values.get("http_path"):
        raise InvalidKey(where, f"{where}: needs a path, the URL to call")
    if not values["http_path"].lower().startswith(("http://", "https://")):
        raise InvalidKey(where, f"{where}.path: {values['http_path']!r} is not an HTTP URL")
    return values
