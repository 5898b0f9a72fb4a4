"""Anti-entropy: partial and full syncs, failures, and changes by other clients."""

import asyncio
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from registry.agent.local.anti_entropy import AntiEntropy, scale_factor
from registry.agent.local.state import LocalState
from registry.errors import NoLeader, OutcomeUnknown, RegistryError, ServerTooOld
from registry.features.steering.state import SetDrain, SetWeight
from registry.state.base import Command, ReadOptions, Refused, WriteOrigin
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.health import NodeChecks
from registry.state.catalog.queries import NodeServices
from registry.testing.consensus import InstantBackend
from registry.values.catalog import Check, Node, Service, ServiceAddress, Weights
from registry.values.definitions import CheckDefinition
from registry.values.steering import Target
from support.agents.local_agent import (
    NODE,
    SECOND,
    make_local,
    make_sync,
    running,
    service,
    state_of,
    ttl,
)
from support.timing.manual_clock import ManualClock


class Catalog(InstantBackend):
    """The real state machine. Records each write, and can lose its leader."""

    def __init__(self) -> None:
        super().__init__()
        self.writes: list[Command] = []
        self.tries = 0
        self.down = False
        self.refuse: str = ""
        self.too_new: str = ""

    async def write(self, command: Command, token: str = "") -> Any:
        self.tries += 1
        if self.down:
            raise NoLeader
        if self.too_new and self.too_new in repr(command):
            raise ServerTooOld("s2", 4, "Service.owner")
        if self.refuse and self.refuse in repr(command):
            return Refused("no such luck")
        self.writes.append(command)
        return await super().write(command)

    async def read(self, query: Any, options: ReadOptions, token: str = "") -> Any:
        if self.down:
            self.tries += 1
            raise NoLeader
        return await super().read(query, options)

    async def services(self) -> dict[str, Service]:
        found = await super().read(NodeServices(node="n1"), ReadOptions())
        return {} if found.value is None else {each.id: each for each in found.value.services}

    async def node(self) -> Node:
        found = await super().read(NodeServices(node="n1"), ReadOptions())
        node: Node = found.value.node
        return node

    async def checks(self) -> dict[str, Check]:
        found = await super().read(NodeChecks(node="n1"), ReadOptions())
        return {each.check_id: each for each in found.value}

    def taken(self) -> list[Command]:
        writes, self.writes = self.writes, []
        return writes


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def catalog() -> Catalog:
    return Catalog()


@pytest.fixture
def local(clock: ManualClock, catalog: Catalog) -> LocalState:
    return make_local(clock, backend=catalog)


@pytest.fixture
def sync(local: LocalState, catalog: Catalog, clock: ManualClock) -> AntiEntropy:
    return make_sync(local, catalog)


async def test_all_fields_of_a_service_reach_the_catalog(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    await local.add_service(
        service(
            "web",
            ttl("c", status="warning", notes="n"),
            id="web-1",
            tags=("b", "a"),
            address="10.0.0.9",
            port=80,
            meta={"k": "v"},
            weights=Weights(10, 3),
            tagged_addresses={"lan": ServiceAddress("10.0.0.9", 81)},
            kind="connect-proxy",
            proxy={"DestinationServiceName": "db"},
        )
    )
    await sync.flush()
    found = (await catalog.services())["web-1"]
    assert (found.name, found.tags, found.port, found.meta) == ("web", ("b", "a"), 80, {"k": "v"})
    assert found.tagged_addresses is not None
    assert sorted(found.tagged_addresses) == ["lan", "lan_ipv4", "wan_ipv4"]
    assert found.proxy == {"DestinationServiceName": "db"}
    check = (await catalog.checks())["c"]
    assert (check.status, check.notes, check.type, check.service_name) == (
        "warning", "n", "ttl", "web",
    )  # fmt: skip
    assert check.create_index == found.create_index  # one write for a service with its checks
    assert (await catalog.node()).meta == NODE.node_meta


async def test_missing_tags_are_none_in_the_catalog(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    await local.add_service(service("web", ttl("c")))
    await sync.flush()
    found = (await catalog.services())["web"]
    check = (await catalog.checks())["c"]
    assert (found.tags, check.service_tags) == (None, None)


async def test_a_sync_writes_only_changes(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    for name in ("a", "b"):
        await local.add_service(service(name, ttl(f"{name}-c")))
    await sync.flush()
    catalog.taken()
    await sync.flush()
    assert catalog.taken() == []
    local.runs.update_ttl("a-c", "passing", "")
    await sync.flush()
    (write,) = catalog.taken()
    assert isinstance(write, Register)
    assert (write.service, [each.check_id for each in write.checks]) == (None, ["a-c"])
    local.runs.update_ttl("a-c", "passing", "")
    await sync.flush()
    assert catalog.taken() == []


async def test_a_heartbeat_does_not_wait_for_servers_that_are_away(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, monkeypatch: pytest.MonkeyPatch
) -> None:
    await local.add_check(check := ttl("c", 1))
    local.runs.update_ttl("c", "passing", "")
    with monkeypatch.context() as outage:
        outage.setattr("registry.agent.local.anti_entropy.FLUSH_S_MIN", 0)
        outage.setattr(catalog, "write", lambda command, token: asyncio.Event().wait())
        await sync.flush(check)
    await sync.flush()
    assert (await catalog.checks())["c"].status == "passing"


async def test_removals(local: LocalState, sync: AntiEntropy, catalog: Catalog) -> None:
    await local.add_service(service("web", ttl("a"), ttl("b")))
    await local.add_check(ttl("node"))
    await sync.flush()
    catalog.taken()
    await local.remove_check("a")
    await sync.flush()
    origin = WriteOrigin(agent="n1")
    assert catalog.taken() == [Deregister(node="n1", check_id="a", origin=origin)]
    await local.remove_service("web")
    await sync.flush()
    assert catalog.taken() == [Deregister(node="n1", service_id="web", origin=origin)]
    assert (list(await catalog.services()), list(await catalog.checks())) == ([], ["node"])
    await sync.flush()
    assert catalog.taken() == []


async def test_a_service_registered_again_before_its_removal_was_synced(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    await local.add_service(service("web", ttl("a"), ttl("b")))
    await sync.flush()
    await local.remove_service("web")
    await local.add_service(service("web", ttl("b")))
    await sync.flush()
    assert list(await catalog.services()) == ["web"]
    assert list(await catalog.checks()) == ["b"]


async def test_a_write_that_arrives_late_is_undone_soon(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, clock: ManualClock
) -> None:
    await local.add_check(ttl("c", 10_000, status="passing"))
    async with running(local, sync):
        await clock.advance(1)
        with patch.object(catalog, "write", side_effect=OutcomeUnknown("no answer")) as lost:
            local.runs.update_ttl("c", "critical", "")
            await clock.settle()
        local.runs.update_ttl("c", "passing", "")
        await clock.advance(30)
        await catalog.write(*lost.call_args.args)
        assert (await catalog.checks())["c"].status == "critical"
        await clock.advance(10)
        assert (await catalog.checks())["c"].status == "passing"
        await clock.advance(70)
        with patch.object(sync, "sync_full") as full:
            await clock.advance(50)
        assert full.call_count <= 1


async def test_a_restless_output_is_written_later(clock: ManualClock, catalog: Catalog) -> None:
    local = make_local(clock, check_update_interval_ns=60 * SECOND)
    sync = make_sync(local, catalog)
    await local.add_check(ttl("c", 10_000))
    async with running(local, sync):
        await clock.advance(1)
        local.runs.update_ttl("c", "passing", "one")
        await clock.settle()
        assert (await catalog.checks())["c"].output == "one"
        written = []
        for number in range(25):
            local.runs.update_ttl("c", "passing", f"later {number}")
            await clock.advance(1)
            written.append((await catalog.checks())["c"].output)
        assert written[:6] == [f"later {number}" for number in range(6)]
        assert len(set(written)) < 15
        assert state_of(local, "c")[1] == "later 24"
        await clock.advance(90)
        assert (await catalog.checks())["c"].output == "later 24"
        local.runs.update_ttl("c", "passing", "newest")
        local.runs.update_ttl("c", "critical", "down")
        await clock.settle()
        assert (await catalog.checks())["c"].output == "down"


async def test_output_is_written_at_once_without_an_update_interval(
    clock: ManualClock, catalog: Catalog
) -> None:
    local = make_local(clock, check_update_interval_ns=0)
    sync = make_sync(local, catalog)
    await local.add_check(ttl("c"))
    for output in ("one", "two"):
        local.runs.update_ttl("c", "passing", output)
        await sync.flush()
        assert (await catalog.checks())["c"].output == output


async def test_a_full_sync_does_not_write_deferred_output(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    await local.add_check(ttl("c"))
    for number in range(25):
        local.runs.update_ttl("c", "passing", str(number))
        await sync.flush()
    catalog.taken()
    await sync.sync_full()
    assert catalog.taken() == []


async def test_checks_get_the_new_name_and_tags_of_their_service(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    for definition in (service("web", ttl("c"), id="a"), service("shop", id="a", tags=("v2",))):
        await local.add_service(definition)
        await sync.flush()
    check = (await catalog.checks())["c"]
    assert (check.service_name, check.service_tags) == ("shop", ("v2",))


async def test_a_failure_that_the_catalog_lacks_is_announced(
    local: LocalState, catalog: Catalog, clock: ManualClock
) -> None:
    announced: list[bool] = []
    await local.add_check(ttl("c", 10, status="passing"))
    async with running(local, make_sync(local, catalog, announce=announced.append)):
        await clock.advance(9)
        catalog.down = True
        await clock.advance(5)
        assert announced == [True]
        catalog.down = False
        await clock.advance(1)
        assert (announced, (await catalog.checks())["c"].status) == ([True, False], "critical")
        catalog.down = True
        await local.add_service(service("web"))
        await clock.advance(5)
        assert announced == [True, False]
        await local.remove_service("web")
        await clock.advance(5)
        assert announced == [True, False, True]


async def test_a_full_sync_reverts_changes_by_other_clients(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    await local.add_service(service("web", ttl("w"), port=80))
    await local.add_service(service("db", ttl("d")))
    await sync.flush()
    await catalog.write(Deregister(node="n1", service_id="web"))
    await catalog.write(
        Register(
            node="n1",
            address="10.9.9.9",
            service=Service(id="db", name="db", port=1),
            checks=(
                Check(check_id="d", name="d", status="passing", service_id="db"),
                Check(check_id="alien", name="alien"),
            ),
        )
    )
    await catalog.write(
        Register(node="n1", skip_node_update=True, service=Service(id="alien", name="alien"))
    )
    await sync.sync_full()
    services = await catalog.services()
    checks = await catalog.checks()
    assert sorted(services) == ["db", "web"]
    assert (services["db"].port, services["web"].port) == (0, 80)
    assert {name: check.status for name, check in checks.items()} == {
        "w": "critical",
        "d": "critical",
    }
    node = await catalog.node()
    assert (node.address, node.id, node.meta) == (NODE.address, NODE.id, NODE.node_meta)
    catalog.taken()
    await sync.sync_full()
    assert catalog.taken() == []


async def test_a_full_sync_keeps_the_records_of_the_leader(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    await catalog.write(
        Register(
            node="n1",
            address="10.0.0.1",
            service=Service(id="consul", name="consul", port=8300),
            checks=(Check(check_id="serfHealth", name="Serf Health Status", status="passing"),),
        )
    )
    await sync.sync_full()
    assert (list(await catalog.services()), list(await catalog.checks())) == (
        ["consul"],
        ["serfHealth"],
    )


@pytest.mark.parametrize("override", [True, False])
async def test_tags_in_the_catalog_win_only_with_enable_tag_override(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, override: bool
) -> None:
    given = service("web", ttl("c"), tags=("ours",), enable_tag_override=override)
    await local.start([given])
    await sync.flush()
    there = (await catalog.services())["web"]
    changed = Service(
        id="web", name="web", tags=("theirs",), port=99, enable_tag_override=override,
        weights=there.weights,
    )  # fmt: skip
    await catalog.write(Register(node="n1", skip_node_update=True, service=changed))
    await sync.sync_full()
    expected = ("theirs",) if override else ("ours",)
    found = (await catalog.services())["web"]
    assert (found.tags, found.port) == (expected, 0)
    assert local.services["web"].definition.tags == expected
    assert local.checks["c"].service_tags == expected
    # A reload of the unchanged file does not restore the old tags.
    await local.files.apply([given], [])
    assert local.services["web"].definition.tags == expected


async def test_changes_are_synced_automatically(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, clock: ManualClock
) -> None:
    async with running(local, sync):
        await clock.settle()
        await local.add_service(service("web", ttl("c", 10, status="passing")))
        await clock.settle()
        assert (await catalog.checks())["c"].status == "passing"
        await clock.advance(10)
        assert (await catalog.checks())["c"].output == "TTL expired"
        await local.remove_service("web")
        await clock.settle()
        assert await catalog.services() == {}


async def test_full_syncs_run_at_intervals(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, clock: ManualClock
) -> None:
    await local.add_service(service("web"))
    async with running(local, sync):
        await clock.settle()
        await catalog.write(Deregister(node="n1", service_id="web"))
        await clock.advance(59)
        assert await catalog.services() == {}
        await clock.advance(61)
        assert list(await catalog.services()) == ["web"]
        await catalog.write(Deregister(node="n1", service_id="web"))
        sync.trigger_full()
        await clock.settle()
        assert list(await catalog.services()) == ["web"]


async def test_a_sync_follows_soon_after_an_outage(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, clock: ManualClock
) -> None:
    catalog.down = True
    await local.add_service(service("web"))
    async with running(local, sync):
        await clock.advance(2)
        assert 2 <= catalog.tries <= 7
        await clock.advance(100)
        before = catalog.tries
        await clock.advance(10)
        assert catalog.tries - before <= 20
        catalog.down = False
        await clock.advance(1)
        assert list(await catalog.services()) == ["web"]


async def test_registering_without_a_leader_succeeds(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    catalog.down = True
    await local.add_service(service("web"))
    await sync.flush()
    with pytest.raises(NoLeader):
        await sync.sync_changes()
    catalog.down = False
    await sync.flush()
    assert list(await catalog.services()) == ["web"]


async def test_callers_that_wait_together_share_one_failure(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, monkeypatch: pytest.MonkeyPatch
) -> None:
    held = []

    async def hold(command: Command, token: str) -> None:
        held.append(command)
        await asyncio.sleep(0)  # the other callers arrive
        raise NoLeader

    await sync.sync_full()
    await local.add_service(service("web"))
    monkeypatch.setattr(catalog, "write", hold)
    await asyncio.gather(*(sync.flush() for _ in range(5)))
    assert len(held) == 1


async def test_repeated_registrations_are_logged_once(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "registry")
    await sync.sync_full()
    caplog.clear()
    for catalog.down, port in [(True, 1), (True, 1), (False, 1), (False, 1), (False, 2)]:
        await local.add_service(replace(service("web"), port=port))
        await sync.flush()
    assert caplog.messages == [
        "failed to sync, will try again: error=No cluster leader",
        *["Synced service: service=web"] * 2,
    ]


async def test_a_rejected_write_does_not_stop_the_others(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    catalog.refuse = "bad"
    for name in ("a", "bad", "c"):
        await local.add_service(service(name))
    await sync.sync_changes()
    assert sorted(await catalog.services()) == ["a", "c"]
    assert [(each.id, each.error) for each in sync.blocked] == [("bad", "no such luck")]
    catalog.refuse = ""
    await sync.sync_full()
    assert (sorted(await catalog.services()), sync.blocked) == (["a", "bad", "c"], ())


async def test_the_health_of_a_rejected_definition_stays_current(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    await local.add_service(service("web"))
    await sync.sync_full()
    catalog.refuse = "bad"
    await local.add_service(service("web", tags=("bad",)))
    await local.add_check(replace(ttl("alive"), service_id="web"))
    await sync.sync_changes()
    assert (await catalog.checks())["alive"].status == "critical"


async def test_a_service_removed_from_the_catalog_is_restored_with_its_check(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, clock: ManualClock
) -> None:
    async with running(local, sync):
        await local.add_service(service("web", ttl("c", 10_000)))
        await clock.settle()
        await catalog.write(Deregister(node="n1", service_id="web"))
        local.runs.update_ttl("c", "passing", "")
        await clock.advance(1)
        assert list(await catalog.services()) == ["web"]
        assert (await catalog.checks())["c"].status == "passing"


async def test_a_change_during_a_write_is_written_next(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    await local.add_check(ttl("c"))
    plain = catalog.write

    async def write(command: Command, token: str) -> Any:
        if local.checks["c"].status == "critical":
            local.runs.update_ttl("c", "passing", "meanwhile")
        return await plain(command)

    catalog.write = write  # type: ignore[method-assign]
    await sync.sync_changes()
    await sync.sync_changes()
    assert (await catalog.checks())["c"].output == "meanwhile"
    assert not local.unsynced.checks


async def test_changed_node_facts_are_written(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    await sync.sync_full()
    sync.reconfigure(replace(local.config, node_meta={"rack": "r2"}))
    await sync.sync_changes()
    assert (await catalog.node()).meta == {
        "consul-network-segment": "",
        "consul-version": "1.8.4",
        "rack": "r2",
    }


@pytest.mark.parametrize(
    ("nodes", "factor"), [(1, 1), (128, 1), (129, 2), (256, 2), (257, 3), (1024, 4)]
)
def test_the_interval_grows_with_the_pool(nodes: int, factor: int) -> None:
    assert scale_factor(nodes) == factor


async def test_an_alias_of_another_node_follows_the_catalog(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, clock: ManualClock
) -> None:
    async def put(status: str, output: str = "") -> None:
        node_check = Check(check_id="nc", name="n", status=status, output=output)
        await catalog.write(
            Register(
                node="n2",
                address="10.0.0.2",
                service=Service(id="db", name="db"),
                checks=(node_check,),
            )
        )

    await put("passing")
    await local.add_check(CheckDefinition(id="al", name="al", alias_node="n2", alias_service="db"))
    async with running(local):
        await clock.settle()
        assert state_of(local, "al") == ("passing", "All checks passing.")
        await put("critical", "down")
        await clock.settle()
        assert state_of(local, "al") == ("critical", 'Aliased check "n" failing: down')
        await put("passing")
        await clock.settle()
        await catalog.write(Deregister(node="n2", service_id="db"))
        await clock.settle()
        assert state_of(local, "al") == ("critical", "Service db could not be found on node n2")


async def test_a_drain_and_a_weight_cause_no_write_and_fail_no_alias(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, clock: ManualClock
) -> None:
    await local.add_service(service("web"))
    await sync.sync_full()
    await catalog.write(SetDrain(target=Target("web"), force=True))
    await catalog.write(SetWeight(target=Target("web"), weight=5))
    assert (await catalog.services())["web"].meta == {"weight": "5"}
    catalog.taken()
    await sync.sync_full()
    assert catalog.taken() == []

    await local.add_check(CheckDefinition(id="al", name="al", alias_node="n1", alias_service="web"))
    async with running(local):
        await clock.settle()
        assert state_of(local, "al")[0] == "passing"


async def test_no_change_waits_in_a_known_outage(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, monkeypatch: pytest.MonkeyPatch
) -> None:
    await local.add_check(ttl("c", 1))
    catalog.down = True
    await sync.flush()
    monkeypatch.setattr("registry.agent.local.anti_entropy.FLUSH_S_MIN", 0)
    monkeypatch.setattr(catalog, "write", lambda command, token: asyncio.Event().wait())
    await asyncio.wait_for(sync.flush(), 10)
    assert local.unsynced.checks


async def test_an_alias_keeps_its_status_in_an_outage(
    local: LocalState, catalog: Catalog, clock: ManualClock
) -> None:
    catalog.down = True
    await local.add_check(CheckDefinition(id="al", name="al", alias_node="n2", status="passing"))
    async with running(local):
        await clock.advance(60)
        assert catalog.tries > 1
        assert state_of(local, "al")[0] == "passing"


async def test_a_new_alias_without_a_leader_is_critical(
    local: LocalState, catalog: Catalog, clock: ManualClock
) -> None:
    catalog.down = True
    await local.add_check(CheckDefinition(id="al", name="al", alias_node="n2"))
    async with running(local):
        await clock.settle()
        text = "Failure checking aliased node or service: No cluster leader"
        assert state_of(local, "al") == ("critical", text)
        catalog.down = False
        await clock.advance(1)
        assert state_of(local, "al") == ("passing", "No checks found.")
    assert issubclass(NoLeader, RegistryError)


@pytest.mark.parametrize(("override", "tags"), [(False, ("new",)), (True, ("old",))])
async def test_an_edit_is_written_at_once(
    local: LocalState,
    sync: AntiEntropy,
    catalog: Catalog,
    clock: ManualClock,
    override: bool,
    tags: tuple[str],
) -> None:
    web = service("web", tags=("old",), enable_tag_override=override)
    await local.start([web, service("db")])
    async with running(local, sync):
        await clock.settle()
        await catalog.write(Deregister(node="n1", service_id="db"))
        await local.files.apply([replace(web, tags=("new",), port=1), service("db")], [])
        sync.files_edited()
        await clock.settle()
        found = await catalog.services()
        assert (found["web"].tags, found["web"].port) == (tags, 1)
        assert ("db" in found) == override, "the catalog is read first only for its tags"


async def test_the_deferred_output_of_a_removed_check_is_not_written(
    local: LocalState, sync: AntiEntropy, catalog: Catalog, clock: ManualClock
) -> None:
    await local.add_check(ttl("c"))
    await sync.flush()
    local.runs.update_ttl("c", "critical", "later")
    await local.remove_check("c")
    await clock.advance(600)
    await sync.flush()
    assert await catalog.checks() == {}


async def test_a_flush_does_not_wait_for_later_changes(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    await sync.sync_full()
    await local.add_service(service("web"))
    plain = catalog.write

    async def write(command: Command, token: str) -> Any:
        await asyncio.sleep(0)  # the other callers arrive
        await local.add_service(service("later"))
        return await plain(command)

    catalog.write = write  # type: ignore[method-assign]
    await asyncio.gather(sync.flush(), sync.flush())
    assert list(await catalog.services()) == ["web"]
    await sync.flush()
    assert sorted(await catalog.services()) == ["later", "web"]


async def test_a_stopped_sync_does_not_bring_a_removed_node_back(
    local: LocalState, sync: AntiEntropy, catalog: Catalog
) -> None:
    await local.add_service(service("web"))
    await sync.sync_full()
    await sync.stop()
    await catalog.write(Deregister(node="n1"))
    catalog.taken()
    await local.add_service(service("db"))
    await sync.flush()
    await sync.sync_full()
    assert catalog.taken() == []


@pytest.mark.parametrize("is_answered", [True, False])
async def test_no_write_is_in_flight_after_a_stop(
    local: LocalState,
    sync: AntiEntropy,
    catalog: Catalog,
    monkeypatch: pytest.MonkeyPatch,
    is_answered: bool,
) -> None:
    sent = asyncio.Event()
    answer = asyncio.Event()
    write = catalog.write

    async def slow_write(command: Command, token: str) -> Any:
        sent.set()
        await answer.wait()
        return await write(command)

    monkeypatch.setattr(catalog, "write", slow_write)
    await local.add_service(service("web"))
    async with asyncio.TaskGroup() as group:
        group.create_task(sync.flush())
        await sent.wait()
        if is_answered:
            asyncio.get_running_loop().call_soon(answer.set)
        await sync.stop(wait_s=60 if is_answered else 0)
        assert len(catalog.taken()) == int(is_answered)
        await sync.sync_changes()  # returns when the flush has ended
        answer.set()
    assert catalog.taken() == []


async def test_a_service_that_the_servers_are_too_old_for_waits_for_their_upgrade(
    local: LocalState,
    sync: AntiEntropy,
    catalog: Catalog,
    clock: ManualClock,
    caplog: pytest.LogCaptureFixture,
) -> None:
    catalog.too_new = "new.sock"
    async with running(local, sync):
        await local.add_service(service("web", ttl("c", 10_000, status="passing")))
        await clock.settle()
        failing = ttl("c", 10_000, status="critical")
        await local.add_service(service("web", failing, socket_path="new.sock"))
        await local.add_service(service("other"))
        local.runs.update_ttl("c", "critical", "")
        for _ in range(300):
            await clock.advance(1)
        services = await catalog.services()
        assert (sorted(services), services["web"].socket_path) == (["other", "web"], "")
        assert (await catalog.checks())["c"].status == "critical"
        assert catalog.tries < 40
        assert "an older server: service=web error=server s2 is too old for Service." in caplog.text
        catalog.too_new = ""
        await clock.advance(120)
        assert (await catalog.services())["web"].socket_path == "new.sock"
