"""The sources of the catalog's lists: how a page of each joins nodes, services and checks.

They join the rows as they are stored, so that msgspec can later decode a whole page in one call. A
restored state may have an instance or a check without its node. Such rows are left out.
"""

from collections.abc import Sequence
from functools import cache
from typing import Final, override

import msgspec
from msgspec import Raw

from registry.state.catalog.lookup import has_meta
from registry.state.catalog.records import (
    CHECKS,
    CONNECT,
    INSTANCE_CHECKS,
    INSTANCES,
    NODE_CHECKS,
    NODES,
    SERVICES,
    fold,
)
from registry.state.lists.sources import Pair, Source, key_parts, rows_below
from registry.storage.keys import SEPARATOR
from registry.storage.store import Reader
from registry.values.catalog import FAIL_OPEN_KEY, Check, InstanceHealth, Node, Service

#: The pairs of `?node-meta`, in a form that can be hashed.
NodeMeta = frozenset[tuple[str, str]]

_FAIL_OPEN: Final = FAIL_OPEN_KEY.encode()


class ServiceInstance(msgspec.Struct, frozen=True, gc=False):
    """A service instance and the node on which it runs."""

    node: Node
    service: Service


class NodeOverview(msgspec.Struct, frozen=True, gc=False):
    """A node with its services and checks."""

    node: Node
    services: list[Service]
    checks: list[Check]


class Tagged(msgspec.Struct, frozen=True, gc=False):
    """The name and the tags of a `Service`. Decoding skips its other fields."""

    name: str = ""
    tags: tuple[str, ...] | None = None


# These are encoded like `ServiceInstance`, `InstanceHealth`, `NodeOverview` and `NodeChecksOf`.


class _StoredInstance(msgspec.Struct, gc=False):
    node: Raw
    service: Raw


class _StoredHealth(msgspec.Struct, gc=False):
    node: Raw
    service: Raw
    checks: list[Raw]
    fails_open: bool = False


class _StoredOverview(msgspec.Struct, gc=False):
    node: Raw
    services: Sequence[Raw]
    checks: Sequence[Raw]


class _StoredChecks(msgspec.Struct, gc=False):
    checks: list[Raw] = []


_decode_checks = msgspec.msgpack.Decoder(_StoredChecks).decode
_decode_tagged = msgspec.msgpack.Decoder(Tagged).decode


def instances_prefix(name: str, *, connect: bool = False) -> bytes:
    """The keys of a service's instances, or with `connect` of the mesh proxies for it."""
    return (CONNECT if connect else INSTANCES).key(fold(name))


def _instance_pairs(reader: Reader, pairs: list[Pair]) -> list[Pair]:
    """Follow rows of `CONNECT` to rows of `INSTANCES`, and return other rows as they are."""
    if not pairs[0][0].startswith(CONNECT.prefix):
        return pairs
    found = []
    for _, row in pairs:
        pointer = CONNECT.decode(row)
        place = fold(pointer.node), fold(pointer.id)
        if (raw := reader.get(SERVICES.key(*place))) is not None:
            found.append((INSTANCES.key(fold(_decode_tagged(raw).name), *place), raw))
    return found


def _stored_node(reader: Reader, part: bytes, meta: NodeMeta = frozenset()) -> Raw | None:
    """Return the node with this part of a key, if it exists and has the metadata."""
    raw = reader.get(NODES.prefix + part + SEPARATOR)
    if raw is None or (meta and not has_meta(NODES.decode(raw).meta, dict(meta))):
        return None
    return Raw(raw)


class Instances(Source[ServiceInstance], frozen=True):
    """The instances below an `instances_prefix` or in `SERVICES`, on nodes with `node_meta`."""

    node_meta: NodeMeta = frozenset()

    item = ServiceInstance

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[_StoredInstance]:
        rows = []
        last = node = None
        for key, raw in _instance_pairs(reader, pairs):
            if (part := key_parts(key)[-2]) != last:
                last, node = part, _stored_node(reader, part, self.node_meta)
            if node is not None:
                rows.append(_StoredInstance(node, Raw(raw)))
        return rows


class Health(Source[InstanceHealth], frozen=True):
    """The instances below an `instances_prefix`, or of all services, with nodes and checks.

    None is marked as failing open. A page's note is 1 if one of its instances may ask for that.
    """

    item = InstanceHealth

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[_StoredHealth]:
        instances = _instance_pairs(reader, pairs)
        own: dict[tuple[bytes, ...], list[Raw]] = {}
        for run in [pairs] if instances is pairs else ([each] for each in instances):
            own |= rows_below(reader, INSTANCE_CHECKS, run)
        rows = []
        last = node = None
        shared: list[Raw] = []
        for key, raw in instances:
            parts = key_parts(key)
            if parts[1] != last:
                last, node = parts[1], _stored_node(reader, parts[1])
                stored = reader.get(NODE_CHECKS.prefix + last + SEPARATOR)
                shared = [] if stored is None else _decode_checks(stored).checks
            if node is not None:
                rows.append(_StoredHealth(node, Raw(raw), [*shared, *own.get(parts, ())]))
        return rows

    @override
    def note(self, pairs: list[Pair], encoded: bytes) -> int:
        return _FAIL_OPEN in encoded


class Checks(Source[Check], frozen=True):
    """The checks below a prefix of `CHECKS` or of one of its indexes, on nodes with `node_meta`."""

    node_meta: NodeMeta = frozenset()

    item = Check

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[Raw]:
        if self.node_meta:
            fits = cache(lambda part: _stored_node(reader, part, self.node_meta) is not None)
            pairs = [pair for pair in pairs if fits(key_parts(pair[0])[-2])]
        if self.prefix.startswith(CHECKS.prefix):
            return [Raw(raw) for _, raw in pairs]
        cut = len(self.prefix)
        found = (reader.get(CHECKS.prefix + key[cut:]) for key, _ in pairs)
        return [Raw(raw) for raw in found if raw is not None]


class Overviews(Source[NodeOverview], frozen=True):
    """The nodes below a prefix of `NODES`, with their services and checks."""

    item = NodeOverview

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[_StoredOverview]:
        services, checks = (rows_below(reader, table, pairs) for table in (SERVICES, CHECKS))
        nodes = ((key_parts(key), Raw(raw)) for key, raw in pairs)
        return [_StoredOverview(raw, services.get(it, ()), checks.get(it, ())) for it, raw in nodes]


class ServiceTags(Source[Tagged], frozen=True):
    """The distinct names and tags of the instances, for the prefix of `INSTANCES`."""

    item = Tagged

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[Tagged]:
        return list(dict.fromkeys([_decode_tagged(raw) for _, raw in pairs]))
