"""The catalog's tables of nodes, services and checks, with their lookups and topics.

Lookups ignore the case of names and ids, as the API does; the records keep the original spelling.
Each read of the API is one range or one key of these tables:

    catalog.nodes            node                          -> Node
    catalog.node-ids         uuid                          -> NodeName
    catalog.services         node, service id              -> Service
    catalog.instances        name, node, service id        -> Service      (a copy, by name)
    catalog.connect          destination, node, service id -> Pointer      (mesh proxies)
    catalog.checks           node, check id                -> Check
    catalog.node-checks      node                          -> NodeChecksOf (checks of the node)
    catalog.instance-checks  name, node, service id, check -> Check        (checks of an instance)
    catalog.checks-service   name, node, check id          -> Pointer
    catalog.checks-state     state, node, check id         -> Pointer
    catalog.definitions      node, check id                -> CheckSpec    (with credentials)

So reading the health of a service costs two ranges, and two keys for each node that runs it,
however large the catalog is. Only `commands` writes these tables and keeps them consistent.
"""

from collections.abc import Iterator

import msgspec

from registry.enums import Resource
from registry.state.tables import Table
from registry.state.topics import Topic, feed_topic, table_topic
from registry.storage.store import Reader
from registry.values.catalog import Check, CheckSpec, Node, Service, ip_of
from registry.values.catalog import fold as fold


class NodeChecksOf(msgspec.Struct, frozen=True):
    """The checks of one node that belong to no service.

    Every health read of a service on the node needs them.
    """

    checks: tuple[Check, ...] = ()


class NodeName(msgspec.Struct, frozen=True):
    node: str


class Pointer(msgspec.Struct, frozen=True, array_like=True):
    """A row of an index table: the node, and the id of a service or check on it."""

    node: str
    id: str


NODES: Table[Node] = Table("catalog.nodes", Node, snapshot_type="Register")
NODE_IDS: Table[NodeName] = Table("catalog.node-ids", NodeName)
SERVICES: Table[Service] = Table("catalog.services", Service, snapshot_type="Register")
INSTANCES: Table[Service] = Table("catalog.instances", Service)
CONNECT: Table[Pointer] = Table("catalog.connect", Pointer)
CHECKS: Table[Check] = Table("catalog.checks", Check, snapshot_type="Register")
NODE_CHECKS: Table[NodeChecksOf] = Table("catalog.node-checks", NodeChecksOf)
INSTANCE_CHECKS: Table[Check] = Table("catalog.instance-checks", Check)
CHECKS_BY_SERVICE: Table[Pointer] = Table("catalog.checks-service", Pointer)
CHECKS_BY_STATE: Table[Pointer] = Table("catalog.checks-state", Pointer)
FULL_DEFINITIONS: Table[CheckSpec] = Table("catalog.definitions", CheckSpec)


def get_node(reader: Reader, name: str) -> Node | None:
    return NODES.get(reader, fold(name))


def get_node_by_id(reader: Reader, node_id: str) -> Node | None:
    found = NODE_IDS.get(reader, fold(node_id))
    return None if found is None else get_node(reader, found.node)


def get_service(reader: Reader, node: str, service_id: str) -> Service | None:
    return SERVICES.get(reader, fold(node), fold(service_id))


def get_check(reader: Reader, node: str, check_id: str) -> Check | None:
    return CHECKS.get(reader, fold(node), fold(check_id))


def services_of_node(reader: Reader, node: str) -> Iterator[Service]:
    return SERVICES.scan(reader, fold(node))


def instances_of(reader: Reader, name: str) -> Iterator[Service]:
    return INSTANCES.scan(reader, fold(name))


def checks_of_node(reader: Reader, node: str) -> Iterator[Check]:
    """All checks on the node, including checks of its services."""
    return CHECKS.scan(reader, fold(node))


def node_level_checks(reader: Reader, node: str) -> tuple[Check, ...]:
    """The checks of the node itself. They apply to every service on it."""
    found = NODE_CHECKS.get(reader, fold(node))
    return () if found is None else found.checks


def checks_of_instance(reader: Reader, service: Service) -> Iterator[Check]:
    return INSTANCE_CHECKS.scan(reader, fold(service.name), fold(service.node), fold(service.id))


def service_index(name: str) -> str:
    """The name of the index that every change of a service's health raises."""
    return f"service.{fold(name)}"


def adjusted_index(node: str) -> str:
    """The name of the index that rises when an adjustment (such as a drain) on a node changes."""
    return f"adjusted.{fold(node)}"


#: The name of the index that rises when any service loses its last instance. A read of an unknown
#: service reports this index.
EXTINCTION_INDEX = "service_last_extinction"


# Topics: writes touch them, and blocking reads wait for them.


def node_topic(name: str) -> Topic:
    return ("node", fold(name))


def node_ids_topic(node_id: str) -> Topic:
    """Touched when a node gets or loses an id with the same first two digits as `node_id`."""
    return ("node-ids", fold(node_id)[:2])


def node_services_topic(name: str) -> Topic:
    return ("node-services", fold(name))


def adjusted_topic(node: str) -> Topic:
    return feed_topic(adjusted_index(node))


def service_topic(name: str) -> Topic:
    """Touched by any change of a service's health, together with the index `service.<name>`."""
    return ("service", fold(name))


def removal_topic(resource: Resource, name: str) -> Topic:
    """Touched when a "node" or an instance of a "service" is removed.

    The name keeps its letter case. ACL rules need that, and the deleted record can no longer
    provide it.
    """
    return (f"removed-{resource}", name)


def instances_topic(name: str) -> Topic:
    """Touched when the service's instances or their nodes change, but not their checks."""
    return ("instances", fold(name))


def connect_topic(destination: str) -> Topic:
    """Touched when the set of mesh proxies for a service changes."""
    return ("connect", fold(destination))


def node_checks_topic(node: str) -> Topic:
    return ("checks-node", fold(node))


def service_checks_topic(name: str) -> Topic:
    return ("checks-service", fold(name))


def state_checks_topic(state: str) -> Topic:
    return ("checks-state", state)


DEFINED_CHECK = "defined-check"


def defined_check_topic(check: Check) -> Topic:
    """Touched by each change of a check that has or had a definition."""
    return (DEFINED_CHECK, fold(check.node), fold(check.check_id))


def address_topic(address: str) -> Topic:
    """Touched when a node or instance starts or stops using this address, in any spelling."""
    ip = ip_of(address)
    return ("names", "address " + (ip.hex() if ip else address))


def dotted_nodes_topic(name: str) -> Topic:
    """Touched when a node with a dotted name is added or removed.

    Names with the same last label, such as `a.eu` and `b.eu`, share one topic.
    """
    return ("names", "node " + fold(name).rpartition(".")[2])


#: Touched when any node or instance starts or stops using an address.
ADDRESSES_TOPIC: Topic = ("names", "addresses")
#: Touched when an instance is added or removed, if its service's name contains a dot.
DOTTED_SERVICES_TOPIC: Topic = ("names", "services")


def name_topics(old: Node | Service | None, new: Node | Service | None) -> Iterator[Topic]:
    """Yield the name and address topics to touch when the record `new` replaces `old`."""
    if (
        old
        and new
        and (_name_of(old), old.node, old.address) == (_name_of(new), new.node, new.address)
    ):
        return
    for each in filter(None, (old, new)):
        if each.address:
            yield from (address_topic(each.address), ADDRESSES_TOPIC)
        if "." in _name_of(each):
            yield dotted_nodes_topic(each.node) if isinstance(each, Node) else DOTTED_SERVICES_TOPIC


def _name_of(record: Node | Service) -> str:
    return record.node if isinstance(record, Node) else record.name


def shows_checks(topics: tuple[Topic, ...]) -> bool:
    """Whether the answer of a query with these topics depends on checks."""
    kinds = ("service", "checks-node", "checks-service", "checks-state")
    return any(topic[0] in kinds or topic == table_topic("checks") for topic in topics)


def renewal_topic(name: str, service_id: str) -> Topic:
    """Published when a leased instance renews: only on the leader, without a log entry."""
    return ("renewal", fold(name), fold(service_id))


#: Published when catalog reads may resume after a data loss (`registry.state.data_loss`).
COMPLETE_TOPIC: Topic = ("catalog-warm",)


def shows_many_nodes(topics: tuple[Topic, ...]) -> bool:
    """Whether a query with these topics can return records from any node, not just from one."""
    kinds = ("service", "instances", "connect", "checks-service", "checks-state", "names")
    others = [COMPLETE_TOPIC, *map(table_topic, ("nodes", "services", "checks"))]
    return any(topic[0] in kinds or topic in others for topic in topics)
