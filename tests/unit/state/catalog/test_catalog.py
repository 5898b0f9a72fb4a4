"""The catalog: what registrations change, which indexes they raise, and which readers they wake."""

from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from registry.acl.permissions import Permissions
from registry.acl.rules import AclRule
from registry.state.base import Command, Query, Refused, Transaction
from registry.state.catalog.commands import (
    Deregister,
    Register,
    connect_destination,
    set_service,
)
from registry.state.catalog.health import AllHealth, NodeChecks, ServiceHealth
from registry.state.catalog.queries import (
    ListNodes,
    ListServices,
    NodeServices,
    ServiceNodes,
)
from registry.state.catalog.records import get_check, get_node, get_service
from registry.state.sessions import SessionCreate, SessionInfo
from registry.state.topics import Topic
from registry.state.txn import CheckOperation, NodeOperation, ServiceOperation, Txn, TxnOperation
from registry.storage.memory import MemoryStore
from registry.storage.store import Reader
from registry.values.catalog import Check, CheckSpec, Node, Service, Weights
from support.agents.state import Replica
from support.invariants import assert_state

UUID_A = "aaaaaaaa-0000-4000-8000-000000000001"
UUID_B = "bbbbbbbb-0000-4000-8000-000000000002"


def node(name: str = "n1", **more: Any) -> Register:
    return Register(**{"node": name, "address": "10.0.0.1", "datacenter": "dc1", **more})


def web(service_id: str = "s1", **more: Any) -> Service:
    return Service(**{"id": service_id, "name": "web", "port": 80, **more})


def proxy(name: str) -> Service:
    """A mesh proxy for `web`."""
    destination = {"DestinationServiceName": "web"}
    return Service(name=name, kind="connect-proxy", port=1, proxy=destination)


def check(check_id: str = "c1", **more: Any) -> Check:
    return Check(**{"check_id": check_id, "name": check_id, "status": "passing", **more})


@pytest.fixture
def replica() -> Replica:
    return Replica()


def catalog_rows(replica: Replica) -> list[bytes]:
    """The keys of all rows of the catalog."""
    return [key for key, _ in replica.machine.reader.scan(b"scatalog.", b"scatalog/")]


def touched_by(replica: Replica, command: Command) -> set[Topic]:
    seen: set[Topic] = set()
    replica.machine.topics.listen(seen.update)
    replica.apply(command)
    return seen


# Registering


def test_a_registration_is_stored_whole(replica: Replica) -> None:
    made = node(
        id=UUID_A,
        node_meta={"rack": "r1"},
        tagged_addresses={"lan": "10.0.0.1"},
        service=web(tags=("a", "b"), meta={"k": "v"}),
        checks=(check(service_id="s1"), check("node")),
    )
    assert replica.apply(made) is True
    reader = replica.machine.reader
    stored = get_node(reader, "n1")
    assert stored == Node(
        node="n1",
        id=UUID_A,
        address="10.0.0.1",
        datacenter="dc1",
        tagged_addresses={"lan": "10.0.0.1"},
        meta={"rack": "r1"},
        create_index=1,
        modify_index=1,
    )
    service = get_service(reader, "n1", "s1")
    assert service is not None
    assert (service.tags, service.weights, service.node) == (("a", "b"), Weights(1, 1), "n1")
    own = get_check(reader, "n1", "c1")
    assert own is not None
    assert (own.service_name, own.service_tags) == ("web", ("a", "b"))


def test_ids_default_to_names(replica: Replica) -> None:
    replica.apply(node(service=Service(name="web"), checks=(Check(name="alive"),)))
    assert get_service(replica.machine.reader, "n1", "web") is not None
    alive = get_check(replica.machine.reader, "n1", "alive")
    assert alive is not None
    assert (alive.check_id, alive.status, alive.node) == ("alive", "critical", "n1")


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        pytest.param(Register(node=""), "Must provide node", id="no-node"),
        pytest.param(
            Register(node="n"),
            "Must provide address if SkipNodeUpdate is not set",
            id="no-address",
        ),
        pytest.param(node(id="x"), "Bad node ID: uuid string is wrong length", id="short-id"),
        pytest.param(
            Register(node="n", id="x"),
            "Bad node ID: uuid string is wrong length",
            id="short-id-before-address",
        ),
        pytest.param(node(id="z" * 36), "Bad node ID: uuid is improperly formatted", id="odd-id"),
        pytest.param(
            node(service=Service(id="only")), "Must provide service name with ID", id="no-name"
        ),
        pytest.param(
            node(service=web(address="0.0.0.0")), "Invalid service address", id="any-address"
        ),
        pytest.param(
            node(service=web(meta={"": "x"})),
            "failed inserting service: Invalid Service Meta for node n1 and serviceID s1: "
            "Couldn't load metadata pair ('', 'x'): Key cannot be blank",
            id="blank-meta-key",
        ),
        pytest.param(
            node(service=web(meta={"consul-x": "x"})),
            "failed inserting service: Invalid Service Meta for node n1 and serviceID s1: "
            "Couldn't load metadata pair ('consul-x', 'x'): "
            "Key prefix 'consul-' is reserved for internal use",
            id="reserved-meta-key",
        ),
        pytest.param(
            node(service=web(meta={f"k{number}": "" for number in range(65)})),
            "failed inserting service: Invalid Service Meta for node n1 and serviceID s1: "
            "Node metadata cannot contain more than 64 key/value pairs",
            id="too-much-meta",
        ),
        pytest.param(
            node(checks=(check(service_id="none"),)),
            'failed inserting check: Missing service registration on node "n1"',
            id="no-such-service",
        ),
        pytest.param(
            node(checks=(check(node="other"),)),
            'check node "other" does not match node "n1"',
            id="another-node",
        ),
        pytest.param(
            node(service=Service(name="p", kind="connect-proxy", port=1)),
            "1 error occurred:\n\t* Proxy.DestinationServiceName must be non-empty for Connect "
            "proxy services\n\n",
            id="proxy-for-nothing",
        ),
    ],
)
def test_a_refused_registration_changes_nothing(
    replica: Replica, command: Register, reason: str
) -> None:
    assert replica.apply(command) == Refused(reason)
    assert catalog_rows(replica) == []
    assert replica.index_of(ListNodes()) == 0


def test_registering_the_same_again_raises_no_index_and_wakes_no_reader(replica: Replica) -> None:
    whole = node(service=web(tags=("a",)), checks=(check(service_id="s1"), check("node")))
    replica.apply(whole)
    assert touched_by(replica, whole) == set()
    for query in (ListNodes(), ListServices(), ServiceHealth(name="web"), NodeChecks(node="n1")):
        assert replica.index_of(query) == 1


def test_a_change_keeps_the_create_index(replica: Replica) -> None:
    replica.apply(node(service=web()))
    replica.apply(node(service=web(port=99)))
    service = get_service(replica.machine.reader, "n1", "s1")
    assert service is not None
    assert (service.create_index, service.modify_index, service.port) == (1, 2, 99)


def test_skip_node_update_keeps_the_node(replica: Replica) -> None:
    replica.apply(node(node_meta={"a": "1"}))
    replica.apply(Register(node="n1", address="10.9.9.9", skip_node_update=True, service=web()))
    stored = get_node(replica.machine.reader, "n1")
    assert stored is not None
    assert (stored.address, stored.meta, stored.modify_index) == ("10.0.0.1", {"a": "1"}, 1)


def test_names_are_found_in_upper_and_lower_case(replica: Replica) -> None:
    replica.apply(node("Alpha", service=web()))
    replica.apply(node("ALPHA", address="10.0.0.2"))
    [found] = replica.ask(ListNodes())
    assert (found.node, found.create_index, found.modify_index) == ("ALPHA", 1, 2)
    assert len(replica.ask(ServiceNodes(name="WEB"))) == 1


def test_new_service_tags_are_copied_to_the_checks(replica: Replica) -> None:
    replica.apply(node(service=web(tags=("old",)), checks=(check(service_id="s1"),)))
    replica.apply(node(service=web(tags=("new",))))
    [instance] = replica.ask(ServiceHealth(name="web"))
    assert instance.checks[0].service_tags == ("new",)


@pytest.mark.parametrize(
    ("weights", "stored"),
    [
        pytest.param(None, Weights(1, 1), id="default"),
        pytest.param(Weights(5, 2), Weights(5, 2), id="given"),
        pytest.param(Weights(10, 0), Weights(10, 0), id="no-warning"),
        pytest.param(Weights(0, 1), Weights(1, 1), id="too-small"),
        pytest.param(Weights(1, 65536), Weights(1, 1), id="too-large"),
    ],
)
def test_invalid_weights_become_the_default(
    replica: Replica, weights: Weights | None, stored: Weights
) -> None:
    replica.apply(node(service=web(weights=weights)))
    service = get_service(replica.machine.reader, "n1", "s1")
    assert service is not None
    assert service.weights == stored


@pytest.mark.parametrize(
    ("spec", "kind"),
    [
        pytest.param(CheckSpec(), "", id="none"),
        pytest.param(CheckSpec(http="http://x", interval_ns=1), "http", id="http"),
        pytest.param(CheckSpec(http="http://x"), "", id="http-without-interval"),
        pytest.param(CheckSpec(tcp="x:1", interval_ns=1), "tcp", id="tcp"),
        pytest.param(CheckSpec(ttl_ns=1), "ttl", id="ttl"),
        pytest.param(CheckSpec(grpc="x:1", interval_ns=1), "grpc", id="grpc"),
        pytest.param(CheckSpec(alias_service="x"), "alias", id="alias"),
        pytest.param(CheckSpec(script_args=("x",)), "script", id="script"),
        pytest.param(
            CheckSpec(script_args=("x",), docker_container_id="d", interval_ns=1),
            "docker",
            id="docker",
        ),
    ],
)
def test_the_type_of_a_check_comes_from_its_definition(
    replica: Replica, spec: CheckSpec, kind: str
) -> None:
    replica.apply(node(checks=(check(definition=spec),)))
    [stored] = replica.ask(NodeChecks(node="n1"))
    assert stored.type == kind


# Node ids and renaming


def test_a_node_with_an_id_may_change_its_name(replica: Replica) -> None:
    replica.apply(node("old", id=UUID_A, service=web()))
    assert replica.apply(node("new", id=UUID_A)) is True
    [found] = replica.ask(ListNodes())
    assert (found.node, found.create_index, found.modify_index) == ("new", 1, 2)
    assert replica.ask(ServiceNodes(name="web")) == []


def test_the_refusal_of_a_servers_id_tells_a_rename_from_a_copy(replica: Replica) -> None:
    service = Service(name="consul")
    replica.apply(node("original", id=UUID_A, service=service, checks=(check("serfHealth"),)))
    reason = replica.apply(node("other", id=UUID_A)).reason
    assert "renamed it, just wait" in reason
    assert reason.endswith("delete its data directory")


def test_the_id_of_a_healthy_node_is_reserved(replica: Replica) -> None:
    replica.apply(node("original", id=UUID_A, service=web(), checks=(check("serfHealth"),)))
    assert "delete the file node-id" in replica.apply(node("copy", id=UUID_A)).reason
    assert [each.node.node for each in replica.ask(ServiceHealth(name="web"))] == ["original"]
    replica.apply(node("original", id=UUID_A, checks=(check("serfHealth", status="critical"),)))
    assert replica.apply(node("copy", id=UUID_A)) is True


def test_the_name_of_a_healthy_node_is_reserved(replica: Replica) -> None:
    serf = check("serfHealth")
    replica.apply(node("a", id=UUID_A, checks=(serf,)))
    assert replica.apply(node("A", id=UUID_B, address="10.0.0.2")) == Refused(
        f'failed inserting node: Error while renaming Node ID: "{UUID_B}": Node name A is '
        f"reserved by node {UUID_A} with name a (10.0.0.1)"
    )
    replica.apply(node("a", id=UUID_A, checks=(check("serfHealth", status="critical"),)))
    assert replica.apply(node("A", id=UUID_B, address="10.0.0.2")) is True
    assert replica.ask(NodeServices(node=UUID_A[:8])) is None
    assert replica.ask(NodeServices(node=UUID_B)).node.node == "A"


@pytest.mark.parametrize(
    ("asked", "found"),
    [
        pytest.param("n1", "n1", id="name"),
        pytest.param("N1", "n1", id="name-in-other-case"),
        pytest.param(UUID_A, "n1", id="id"),
        pytest.param(UUID_A.upper(), "n1", id="id-in-other-case"),
        pytest.param("aa", "n1", id="prefix"),
        pytest.param("aaa", "n1", id="odd-prefix"),
        pytest.param("aa1", None, id="name-that-begins-like-an-id"),
        pytest.param("aak", None, id="name-with-a-last-letter-that-is-no-digit"),
        pytest.param("a", None, id="too-short"),
        pytest.param("cc", None, id="unknown"),
    ],
)
def test_nodes_are_found_by_name_or_id(replica: Replica, asked: str, found: str | None) -> None:
    replica.apply(node("n1", id=UUID_A))
    replica.apply(node("n2", id=UUID_B))
    result = replica.ask(NodeServices(node=asked))
    assert (result and result.node.node) == found


def test_an_ambiguous_id_finds_nothing(replica: Replica) -> None:
    replica.apply(node("n1", id=UUID_A))
    replica.apply(node("n2", id=UUID_A[:-1] + "9"))
    assert replica.ask(NodeServices(node=UUID_A[:8])) is None


# Deregistering


def test_deregistering_a_service_removes_its_checks(replica: Replica) -> None:
    replica.apply(node(service=web(), checks=(check(service_id="s1"), check("node"))))
    replica.apply(Deregister(node="n1", service_id="s1"))
    assert [each.check_id for each in replica.ask(NodeChecks(node="n1"))] == ["node"]
    assert replica.ask(ServiceNodes(name="web")) == []


@pytest.mark.parametrize(("check_id", "index"), [("node", 2), ("own", 1)])
def test_removing_a_node_check_raises_the_index_of_services(
    replica: Replica, check_id: str, index: int
) -> None:
    checks = (check("node"), check("own", service_id="s1"))
    replica.apply(node(service=web(), checks=checks))
    replica.apply(Deregister(node="n1", check_id=check_id))
    assert replica.index_of(ListServices()) == index


def test_removing_the_last_instance_raises_the_extinction_index(replica: Replica) -> None:
    query = ServiceHealth(name="web")
    assert replica.index_of(query) == 0
    replica.apply(node(service=web("s1")))
    replica.apply(node(service=web("s2")))
    replica.apply(Deregister(node="n1", service_id="s1"))
    assert replica.index_of(query) == 3
    assert replica.index_of(ServiceHealth(name="never-seen")) == 3, (
        "no service has lost its last instance yet"
    )
    replica.apply(node(checks=(check("node"),)))
    assert replica.index_of(ServiceHealth(name="never-seen")) == 4, (
        "health reads use the index of checks"
    )
    assert replica.index_of(ServiceNodes(name="never-seen")) == 3
    replica.apply(Deregister(node="n1", service_id="s2"))
    assert replica.index_of(query) == 5
    assert replica.index_of(ServiceHealth(name="never-seen")) == 5
    replica.apply(node(service=web("s3")))
    assert replica.index_of(query) == 6


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(Deregister(node="none"), id="node"),
        pytest.param(Deregister(node="n1", service_id="none"), id="service"),
        pytest.param(Deregister(node="n1", check_id="none"), id="check"),
    ],
)
def test_deregistering_an_unknown_name_changes_nothing(
    replica: Replica, command: Deregister
) -> None:
    replica.apply(node(service=web()))
    assert touched_by(replica, command) == set()
    assert replica.index_of(ListNodes()) == 1


def test_deregistering_requires_a_node(replica: Replica) -> None:
    assert replica.apply(Deregister(node="")) == Refused("Must provide node")


CHANGES_OF_WEB = [
    pytest.param(node(service=web(port=81)), True, id="instance-changes"),
    pytest.param(node(service=web("s2")), True, id="instance-joins"),
    pytest.param(node(checks=(check("c1", service_id="s1", status="warning"),)), True, id="check"),
    pytest.param(node(checks=(check("node"),)), True, id="node-check"),
    pytest.param(node(address="10.0.0.9"), True, id="node-moves"),
    pytest.param(Deregister(node="n1", service_id="s1"), True, id="instance-leaves"),
    pytest.param(Deregister(node="n1", check_id="c1"), True, id="check-leaves"),
    pytest.param(Deregister(node="n1"), True, id="node-leaves"),
    pytest.param(node(service=Service(name="other")), False, id="another-service"),
    pytest.param(
        node(checks=(check("co", service_id="db", status="warning"),)), False, id="another-check"
    ),
    pytest.param(node("n2", service=Service(name="db")), False, id="another-node"),
    pytest.param(Deregister(node="n1", service_id="db"), False, id="another-leaves"),
]


def of_checks_only(change: Command) -> bool:
    """Whether a change affects only checks, which the catalog's list of instances does not show."""
    if isinstance(change, Deregister):
        return bool(change.check_id)
    return isinstance(change, Register) and bool(change.checks)


@pytest.mark.parametrize(("change", "seen"), CHANGES_OF_WEB)
@pytest.mark.parametrize(
    "query",
    [
        pytest.param(ServiceHealth(name="web"), id="health"),
        pytest.param(ServiceNodes(name="web"), id="catalog"),
    ],
)
def test_readers_of_a_service_wake_only_for_its_changes(
    replica: Replica, query: Query, change: Command, seen: bool
) -> None:
    replica.apply(node(service=web(), checks=(check("c1", service_id="s1"),)))
    replica.apply(node(service=Service(name="db"), checks=(check("co", service_id="db"),)))
    before = replica.index_of(query)
    topics = set(query.topics(replica.machine.reader))
    touched = touched_by(replica, change)
    assert (replica.index_of(query) > before) is seen
    shown = seen and not (isinstance(query, ServiceNodes) and of_checks_only(change))
    assert bool(topics & touched) is shown


@pytest.mark.parametrize(
    ("query", "change"),
    [
        pytest.param(ListNodes(), node("n2"), id="nodes"),
        pytest.param(ListServices(), node(service=Service(name="new")), id="services"),
        pytest.param(
            ListServices(node_meta={"a": "b"}), node(node_meta={"a": "b"}), id="services-by-meta"
        ),
        pytest.param(NodeServices(node="n1"), node(service=web(port=81)), id="node-services"),
        pytest.param(NodeServices(node="n1"), node(address="10.0.0.2"), id="node-itself"),
        pytest.param(NodeServices(node="later"), node("later"), id="node-appears"),
        pytest.param(NodeServices(node="n1"), Deregister(node="n1"), id="node-goes"),
        pytest.param(NodeServices(node=UUID_A[:4]), node("n2", id=UUID_A), id="node-appears-by-id"),
        pytest.param(
            ServiceNodes(name="web", connect=True),
            Deregister(node="n1", service_id="proxy-1"),
            id="one-of-two-proxies-goes",
        ),
        pytest.param(NodeChecks(node="n1"), node(checks=(check(status="warning"),)), id="checks"),
    ],
)
def test_a_changed_listing_wakes_readers_and_raises_its_index(
    replica: Replica, query: Query, change: Command
) -> None:
    replica.apply(node(service=web(), checks=(check(),)))
    replica.apply_all([node(service=proxy("proxy-1")), node(service=proxy("proxy-2"))])
    before = replica.index_of(query)
    topics = set(query.topics(replica.machine.reader))
    assert topics & touched_by(replica, change)
    assert replica.index_of(query) > before


def test_a_renamed_instance_disappears_under_its_old_name(replica: Replica) -> None:
    replica.apply(node(service=web(), checks=(check(service_id="s1"),)))
    old = ServiceHealth(name="web")
    topics = set(old.topics(replica.machine.reader))
    assert topics & touched_by(replica, node(service=web(name="shop")))
    assert (replica.ask(old), replica.index_of(old)) == ([], 2)
    [moved] = replica.ask(ServiceHealth(name="shop"))
    assert [each.check_id for each in moved.checks] == ["c1"]
    replica.apply(Deregister(node="n1", check_id="c1"))
    [moved] = replica.ask(ServiceHealth(name="shop"))
    assert moved.checks == []


# Sessions


@pytest.mark.parametrize(
    ("end", "alive"),
    [
        pytest.param(node(checks=(check(status="critical"),)), False, id="check-critical"),
        pytest.param(node(checks=(check(status="warning"),)), True, id="check-warning"),
        pytest.param(node(checks=(check("other", status="critical"),)), True, id="other-check"),
        pytest.param(Deregister(node="n1", check_id="c1"), False, id="check-leaves"),
        pytest.param(Deregister(node="n1"), False, id="node-leaves"),
    ],
)
def test_a_session_ends_with_its_node_or_check(replica: Replica, end: Command, alive: bool) -> None:
    replica.apply(node(checks=(check(),)))
    session = replica.apply(SessionCreate(node="n1", node_checks=("c1",)))
    replica.apply(end)
    assert bool(replica.ask(SessionInfo(id=session.id))) is alive


# Operations of a transaction


def succeeds(tx: Transaction, operation: TxnOperation) -> bool:
    errors = Txn(operations=(operation,)).apply(tx).errors
    assert all(error.what.endswith("index is stale") for error in errors)
    return not errors


def transaction(replica: Replica) -> Transaction:
    return Transaction(replica.machine.reader, index=replica.index + 1)


@pytest.mark.parametrize(
    ("index", "done"),
    [
        pytest.param(1, True, id="right"),
        pytest.param(7, False, id="stale"),
        pytest.param(0, False, id="only-if-absent"),
    ],
)
def test_compare_and_set(replica: Replica, index: int, done: bool) -> None:
    replica.apply(node(service=web(), checks=(check(),)))
    tx = transaction(replica)
    assert (
        succeeds(
            tx,
            NodeOperation(verb="cas", node=Node(node="n1", address="10.0.0.9", modify_index=index)),
        )
        is done
    )
    assert (
        succeeds(
            tx, ServiceOperation(verb="cas", node="n1", service=web(port=9, modify_index=index))
        )
        is done
    )
    assert (
        succeeds(
            tx, CheckOperation(verb="cas", check=check(node="n1", output="x", modify_index=index))
        )
        is done
    )
    for deletion in (
        CheckOperation(verb="delete-cas", check=check(node="n1", modify_index=index)),
        ServiceOperation(verb="delete-cas", node="n1", service=web(modify_index=index)),
        NodeOperation(verb="delete-cas", node=Node(node="n1", modify_index=index)),
    ):
        assert succeeds(transaction(replica), deletion) is done


@pytest.mark.parametrize(
    ("index", "done"), [pytest.param(0, True, id="create"), pytest.param(3, False, id="replace")]
)
def test_compare_and_set_of_a_missing_record(replica: Replica, index: int, done: bool) -> None:
    replica.apply(node())
    tx = transaction(replica)
    assert (
        succeeds(
            tx,
            NodeOperation(verb="cas", node=Node(node="n9", address="10.0.0.9", modify_index=index)),
        )
        is done
    )
    assert (
        succeeds(tx, ServiceOperation(verb="cas", node="n1", service=web(modify_index=index)))
        is done
    )
    assert (
        succeeds(tx, CheckOperation(verb="cas", check=check(node="n1", modify_index=index))) is done
    )
    assert not succeeds(
        tx, NodeOperation(verb="delete-cas", node=Node(node="none", modify_index=index))
    )


def test_a_service_needs_its_node(replica: Replica) -> None:
    assert set_service(transaction(replica), web(node="none")) == Refused(
        "Missing node registration"
    )


# Mesh proxies


def test_proxies_are_found_by_their_destination(replica: Replica) -> None:
    query = ServiceNodes(name="web", connect=True)
    before = set(query.topics(replica.machine.reader))
    assert before & touched_by(replica, node(service=proxy("web-proxy")))
    [found] = replica.ask(query)
    assert found.service.name == "web-proxy"
    assert connect_destination(Service(name="x", connect={"Native": True})) == "x"
    replica.apply(Deregister(node="n1"))
    assert replica.ask(query) == []


# Invariants after any history

NAMES = st.sampled_from(["web", "Web", "db", "shop"])
NODE_NAMES = st.sampled_from(["n1", "N1", "n2"])
IDS = st.sampled_from(["a", "A", "b"])
STATUSES = st.sampled_from(["passing", "warning", "critical"])
SERVICES = st.builds(
    Service,
    id=IDS,
    name=NAMES,
    tags=st.sampled_from([None, (), ("t",)]),
    kind=st.just("connect-proxy"),
    port=st.integers(1, 2),
    proxy=st.builds(lambda name: {"DestinationServiceName": name}, NAMES),
)
CHECKS = st.builds(
    Check,
    check_id=st.sampled_from(["c", "C", "d"]),
    status=STATUSES,
    service_id=st.sampled_from(["", "a", "b"]),
    service_name=st.sampled_from(["", "loose"]),
)
COMMANDS = st.one_of(
    st.builds(
        Register,
        node=NODE_NAMES,
        id=st.sampled_from(["", UUID_A, UUID_B]),
        address=st.sampled_from(["10.0.0.1", "10.0.0.2"]),
        service=st.none() | SERVICES,
        checks=st.lists(CHECKS, max_size=2).map(tuple),
    ),
    st.builds(
        Deregister,
        node=NODE_NAMES,
        service_id=st.sampled_from(["", "a", "b"]),
        check_id=st.sampled_from(["", "c", "d"]),
    ),
)


@settings(max_examples=60, deadline=None)
@given(st.lists(COMMANDS, max_size=25))
def test_indexes_agree_and_replicas_are_equal_after_any_history(commands: list[Command]) -> None:
    one = Replica()
    other = Replica()
    for command in commands:
        one.apply(command)
        assert_state(one.machine.reader)
    other.machine.apply(one.log)
    assert one.checksum() == other.checksum()
    for name in ("n1", "n2"):
        one.apply(Deregister(node=name))
    assert catalog_rows(one) == []


class CountingReader:
    """Counts the rows that are read through it."""

    def __init__(self, below: Reader) -> None:
        self._below = below
        self.count = 0

    def get(self, key: bytes) -> bytes | None:
        self.count += 1
        return self._below.get(key)

    def scan(self, *args: Any, **options: Any) -> Any:
        for pair in self._below.scan(*args, **options):
            self.count += 1
            yield pair


def test_reading_a_services_health_reads_only_its_own_rows(replica: Replica) -> None:
    commands: list[Command] = [
        node(
            f"n{number}",
            service=Service(name="web" if number < 3 else f"other-{number % 7}"),
            checks=(
                check(),
                check("own", service_id="web" if number < 3 else f"other-{number % 7}"),
            ),
        )
        for number in range(300)
    ]
    replica.apply_all(commands)
    reader = CountingReader(replica.machine.reader)
    assert len(ServiceHealth(name="web").run(reader)[1]) == 3
    assert reader.count <= 5 * 3


def test_removing_a_node_takes_linear_time_for_its_instances() -> None:
    class Counted(MemoryStore):
        pairs = 0

        def scan(self, *bounds: Any, **how: Any) -> Iterator[tuple[bytes, bytes]]:
            for pair in super().scan(*bounds, **how):
                self.pairs += 1
                yield pair

    count = 300
    store = Counted()
    replica = Replica(store)
    services = (Service(id=f"web{number}", name="web") for number in range(count))
    replica.apply_all([Register(node="n1", address="10.0.0.1", service=each) for each in services])
    store.pairs = 0
    replica.apply(Deregister(node="n1"))
    assert store.pairs < 10 * count
    assert replica.ask(ListServices()) == {}


def test_another_service_raises_the_index_only_of_a_hidden_service(replica: Replica) -> None:
    replica.apply(node("n1", service=Service(name="web")))
    own_index = replica.index
    replica.apply(node("n2", service=Service(name="db")))
    for level, index in (("read", own_index), ("deny", replica.index)):
        permissions = Permissions([AclRule("service", "web", False, level)])
        assert AllHealth(names=("web",)).run_as(permissions, replica.machine.reader)[0] == index
