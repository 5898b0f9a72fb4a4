"""What a template can ask for: the request of each query, and the values that it gets."""

import ipaddress
import json
from base64 import b64decode
from collections.abc import Callable, Iterable, Mapping
from operator import attrgetter
from typing import Any, Final, Literal, NamedTuple, Self, override

import msgspec

from registry.cli.template.untrusted_text import untrusted
from registry.client import Response, key_path
from registry.errors import RemoteProtocolError
from registry.values.catalog import CRITICAL, PASSING, WARNING, fold
from registry.values.definitions import CONFIGURATION_KEYS

ALL_INSTANCES_PATH: Final = "/v1/health/services"

Kind = Literal["service", "services", "nodes", "key", "prefix", "config"]


class Query(NamedTuple):
    """One question of a template. A service keeps its spelling, on which ACL rules depend."""

    kind: Kind
    name: str = ""
    profiles: tuple[str, ...] = ()

    @property
    def reads_configuration(self) -> bool:
        """Whether the result is an application's configuration, which may contain secrets."""
        is_key = self.kind in ("key", "prefix")
        return self.kind == "config" or (is_key and self.name.startswith(CONFIGURATION_KEYS))

    @property
    def folded(self) -> Query:
        """The same for all spellings of one question."""
        return self._replace(name=fold(self.name)) if self.kind == "service" else self

    @property
    def request(self) -> tuple[str, dict[str, Any]]:
        """The path and the parameters."""
        match self.kind:
            case "service":
                return key_path("/v1/health/service", self.name), {}
            case "services" | "nodes":
                return f"/v1/catalog/{self.kind}", {}
            case "key" | "prefix":
                return key_path("/v1/kv", self.name), {"recurse": self.kind == "prefix"}
            case "config":
                profiles = list(self.profiles)
                return key_path("/v1/appconfig", self.name), {"profile": profiles}

    @property
    def statuses(self) -> tuple[int, ...]:
        """The statuses of responses that have a result. A missing key is a result."""
        return (200, 404) if self.kind in ("key", "prefix") else (200,)

    def result(self, response: Response) -> Any:
        """Return the result in a response. It is false if the response has no rows."""
        if response.status == 404 and not response.index:  # as from a proxy without a route
            raise RemoteProtocolError("a 404 without an index; is this the address of an agent?")
        return _RESULTS[self.kind](response.body if response.status == 200 else b"[]")

    @override
    def __str__(self) -> str:
        arguments = (self.name, *self.profiles) if self.name or self.kind == "prefix" else ()
        return f"{self.kind}({', '.join(map(json.dumps, arguments))})"


class Instance(msgspec.Struct, frozen=True):
    """An instance of a service. `address` is its own, or else that of its node."""

    service: str
    id: str
    node: str
    address: str
    port: int
    #: "10.0.0.7:80" or "[::1]:80"; "" unless the instance has an IP address and a port.
    ip_endpoint: str
    weight: int
    tags: tuple[str, ...]
    meta: Mapping[str, str]
    status: str  # the worst status of its checks
    fails_open: bool


class Service(msgspec.Struct, frozen=True):
    name: str
    tags: tuple[str, ...]


class Node(msgspec.Struct, frozen=True):
    name: str
    address: str
    meta: Mapping[str, str]


class _NodeRow(msgspec.Struct, rename="pascal"):
    node: str
    address: str = ""
    meta: dict[str, str] | None = None


class _WeightsRow(msgspec.Struct, frozen=True, rename="pascal"):
    passing: int = 1
    warning: int = 1


class _ServiceRow(msgspec.Struct, rename="pascal"):
    id: str = msgspec.field(name="ID")
    service: str
    address: str = ""
    port: int = 0
    tags: list[str] | None = None
    meta: dict[str, str] | None = None
    weights: _WeightsRow | None = None


class _CheckRow(msgspec.Struct, rename="pascal"):
    status: str


class _InstanceRow(msgspec.Struct, rename="pascal"):
    node: _NodeRow
    service: _ServiceRow
    checks: list[_CheckRow] | None = None
    fail_open: bool = False

    def instance(self) -> Instance:
        service = self.service
        address = service.address or self.node.address
        statuses = {check.status for check in self.checks or ()} - {PASSING}
        weights = service.weights or _WeightsRow()
        return Instance(
            service=untrusted(service.service),
            id=untrusted(service.id),
            node=untrusted(self.node.node),
            address=untrusted(address),
            port=service.port,
            ip_endpoint=_ip_endpoint(address, service.port),
            weight=weights.warning if statuses else weights.passing,
            tags=tuple(map(untrusted, service.tags or ())),
            meta=_meta(service.meta),
            status=CRITICAL if CRITICAL in statuses else WARNING if statuses else PASSING,
            fails_open=self.fail_open,
        )


class _KeyRow(msgspec.Struct, rename="pascal"):
    key: str
    value: str | None = None


class _Decimal(float):
    """A number that is printed as it was written, such as 19.90."""

    _text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        number._text = text
        return number

    @override
    def __repr__(self) -> str:
        return self._text


def instances_by_service(body: bytes) -> dict[str, tuple[Instance, ...]]:
    """Return the instances by folded service name, from the response of `ALL_INSTANCES_PATH`."""
    by_name: dict[str, list[Instance]] = {}
    for instance in _instances(body):
        by_name.setdefault(fold(instance.service), []).append(instance)
    return {name: tuple(instances) for name, instances in by_name.items()}


def _instances(body: bytes) -> tuple[Instance, ...]:
    rows = msgspec.json.decode(body, type=list[_InstanceRow])
    return tuple(sorted((row.instance() for row in rows), key=attrgetter("node", "id")))


def _ip_endpoint(address: str, port: int) -> str:
    try:
        ip = ipaddress.ip_address(address)
    except ValueError:
        return ""
    if "%" in address or not 0 < port < 1 << 16:  # the zone after % may be any text
        return ""
    return f"{ip}:{port}" if ip.version == 4 else f"[{ip}]:{port}"


def _meta(meta: Mapping[str, str] | None) -> dict[str, str]:
    return {untrusted(name): untrusted(value) for name, value in sorted((meta or {}).items())}


def _services(body: bytes) -> tuple[Service, ...]:
    """Names that differ only in letter case are one service."""
    spellings: dict[str, tuple[str, set[str]]] = {}
    for name, tags in sorted(msgspec.json.decode(body, type=dict[str, list[str] | None]).items()):
        spellings.setdefault(fold(name), (name, set()))[1].update(tags or ())
    return tuple(
        Service(untrusted(name), tuple(map(untrusted, sorted(tags))))
        for name, tags in spellings.values()
    )


def _nodes(body: bytes) -> tuple[Node, ...]:
    rows: Iterable[_NodeRow] = msgspec.json.decode(body, type=list[_NodeRow])
    rows = sorted(rows, key=attrgetter("node"))
    return tuple(Node(untrusted(row.node), untrusted(row.address), _meta(row.meta)) for row in rows)


def _keys(body: bytes) -> dict[str, str]:
    """A value that is not UTF-8 gets its bytes back when the file is written."""
    rows = msgspec.json.decode(body, type=list[_KeyRow])
    return {row.key: b64decode(row.value or "").decode(errors="surrogateescape") for row in rows}


def configuration(body: bytes) -> Any:
    """Return the values in the result of a query of the kind "config"."""
    return json.loads(body, parse_float=_Decimal)


_RESULTS: Final[Mapping[Kind, Callable[[bytes], Any]]] = {
    "service": _instances,
    "services": _services,
    "nodes": _nodes,
    "key": _keys,
    "prefix": _keys,
    "config": bytes,  # decoded values could be equal although they differ, as 1 and true do
}
