"""What must hold for the tables of the catalog."""

from registry.state.base import max_index
from registry.state.catalog import coordinates, history, records
from registry.state.catalog.commands import connect_destination
from registry.state.catalog.records import CHECKS, NodeChecksOf, NodeName, Pointer, get_node
from registry.storage.store import Reader
from registry.values.catalog import Check, fold
from support.invariants.tables import assert_index, assert_keyed, assert_owned


def of_nodes(reader: Reader) -> None:
    nodes = assert_keyed(reader, records.NODES, lambda it: (fold(it.node),))
    by_id = (((fold(it.id),), NodeName(it.node)) for it in nodes.values() if it.id)
    assert_index(reader, records.NODE_IDS, by_id)


def of_services(reader: Reader) -> None:
    services = assert_keyed(reader, records.SERVICES, lambda it: (fold(it.node), fold(it.id)))
    by_name = []
    by_destination = []
    for key, each in services.items():
        assert records.get_node(reader, each.node), f"an instance has its node: {key}"
        assert max_index(reader, records.service_index(each.name)), f"a service has an index: {key}"
        by_name.append(((fold(each.name), *key), each))
        if destination := connect_destination(each):
            by_destination.append(((fold(destination), *key), Pointer(each.node, each.id)))
    assert_index(reader, records.INSTANCES, by_name)
    assert_index(reader, records.CONNECT, by_destination)


def of_checks(reader: Reader) -> None:
    checks = assert_keyed(reader, records.CHECKS, lambda it: (fold(it.node), fold(it.check_id)))
    assert_owned(reader, records.FULL_DEFINITIONS, checks)
    for key, each in checks.items():
        assert records.get_node(reader, each.node), f"a check has its node: {key}"
        if each.service_id:
            service = records.get_service(reader, each.node, each.service_id)
            assert service, f"a check has its instance: {key}"
            assert service.name == each.service_name, f"a check has its service's name: {key}"


def of_check_indexes(reader: Reader) -> None:
    by_state = []
    by_service = []
    by_instance = []
    by_node: dict[str, list[Check]] = {}
    for each in records.CHECKS.scan(reader):
        node = fold(each.node)
        check_id = fold(each.check_id)
        pointer = Pointer(each.node, each.check_id)
        by_state.append(((each.status, node, check_id), pointer))
        if service := fold(each.service_name):
            by_service.append(((service, node, check_id), pointer))
        if each.service_id:
            by_instance.append(((service, node, fold(each.service_id), check_id), each))
        else:
            by_node.setdefault(node, []).append(each)
    assert_index(reader, records.CHECKS_BY_STATE, by_state)
    assert_index(reader, records.CHECKS_BY_SERVICE, by_service)
    assert_index(reader, records.INSTANCE_CHECKS, by_instance)
    node_rows = (((node,), NodeChecksOf(tuple(own))) for node, own in by_node.items())
    assert_index(reader, records.NODE_CHECKS, node_rows)


def of_coordinates(reader: Reader) -> None:
    for node, _ in assert_keyed(
        reader, coordinates.COORDINATES, lambda each: (fold(each.node), each.segment)
    ):
        assert get_node(reader, node), f"a coordinate has its node: {node}"


def of_history(reader: Reader) -> None:
    checks = ((fold(each.node), fold(each.check_id)) for each in CHECKS.scan(reader))
    assert_owned(reader, history._HISTORIES, checks)
