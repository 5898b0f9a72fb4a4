"""What a request reads or changes, for `block_endpoints` and the audit log.

A stream, a transaction, the web UI and plugins reach the same data as the plain endpoints. Such an
operation declares its *subjects*: the paths of the plain endpoints for that data. The operation is
refused if any of these paths is blocked.
"""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from registry.characters import fold
from registry.http.operations import ARGUMENT, EACH, HttpError, Requires

BLOCKED: Final = "Endpoint is blocked by agent configuration"

_KEYS: Final = "/v1/kv/"


class Subject(NamedTuple):
    """The decoded path of an endpoint, or with `is_prefix` all paths with this prefix."""

    path: str
    is_prefix: bool = False


def of_key(name: str | bytes, *, is_prefix: bool = False) -> list[Subject]:
    """Return the `/v1/kv/` path of a key, or with `is_prefix` of all keys below it.

    Do not use `is_prefix` for a list of key names: one blocked folder would block the whole list.
    Such a list omits the blocked names instead.
    """
    text = name if isinstance(name, str) else name.decode("utf-8", "surrogateescape")
    return [Subject(_KEYS + text, is_prefix)]


def of_service(name: str) -> list[Subject]:
    """Return the API paths that show a service, or all services if `name` is ""."""
    found = of_paths(f"/v1/catalog/service/{name}", f"/v1/health/service/{name}")
    return found if name else [*found, Subject("/v1/catalog/services")]


def of_instances(*names: str) -> list[Subject]:
    """Return the API paths that show these services, or all services if there are no names."""
    if not names:
        return [Subject(each.path, is_prefix=True) for each in of_service("")]
    return [each for name in names for each in of_service(name)]


def of_node(name: str) -> list[Subject]:
    """Return the API paths that show a node with its services, or all nodes if `name` is ""."""
    found = of_paths(f"/v1/catalog/node/{name}", f"/v1/health/node/{name}")
    return found if name else [*found, Subject("/v1/catalog/nodes")]


def of_paths(*paths: str) -> list[Subject]:
    return list(map(Subject, paths))


def of_permission(requires: Requires, argument: str) -> list[Subject]:
    """Return the API paths of the key, service or node that the permission `requires` names."""
    return of_object(
        requires.resource, {ARGUMENT: argument, EACH: ""}.get(requires.name, requires.name)
    )


def of_object(kind: str, name: str) -> list[Subject]:
    """Return the API paths that show a key, a service or a node; [] for any other `kind`."""
    kinds: dict[str, Callable[[str], list[Subject]]] = {
        "key": of_key,
        "service": of_service,
        "node": of_node,
    }
    return kinds[kind](name) if kind in kinds else []


class Subjects:
    """Records the API paths whose data a request accesses, and enforces `block_endpoints`."""

    def __init__(self, blocked: Iterable[str], declared: dict[Subject, None] | None = None) -> None:
        self._blocked = tuple(map(_comparable, blocked))
        self._declared = {} if declared is None else declared

    def declare(self, subjects: Iterable[Subject]) -> None:
        """Record that the request will access these paths. Raise `HttpError` 403 if blocked."""
        given = dict.fromkeys(subjects)
        self._declared.update(given)
        self.validate(given)

    def validate(self, subjects: Iterable[Subject]) -> None:
        if not self.allows(subjects):
            raise HttpError(403, BLOCKED)

    def allows(self, subjects: Iterable[Subject]) -> bool:
        return not (self._blocked and any(map(self._is_blocked, subjects)))

    def allows_key(self, name: str | bytes) -> bool:
        return not self._blocked or self.allows(of_key(name))

    def _is_blocked(self, subject: Subject) -> bool:
        path = _comparable(subject.path)
        return path.startswith(self._blocked) or (
            subject.is_prefix and any(each.startswith(path) for each in self._blocked)
        )


def _comparable(path: str) -> str:
    """Lower-case a path for comparison, unless it names a key: only keys are case-sensitive."""
    return path if path.startswith(_KEYS) else fold(path)
