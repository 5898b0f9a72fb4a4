"""Definitions from files, and the changes of a reload."""

from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from registry.agent.local.state import LocalState
from registry.errors import ConfigError
from registry.values.definitions import CheckDefinition
from support.agents.local_agent import SECOND, service, state_of, ttl


class DefinitionChanges(NamedTuple):
    added: tuple[str, ...] = ()
    changed: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()


async def reload(local: LocalState, services: Any, checks: Any) -> DefinitionChanges:
    """Apply the definitions, and return which records were touched."""

    def records() -> dict[str, object]:
        kinds = (("service", local.services), ("check", local.checks))
        return {f"{kind} {key}": each for kind, table in kinds for key, each in table.items()}

    old = records()
    await local.files.apply(services, checks)
    new = records()
    return DefinitionChanges(
        added=tuple(name for name in new if name not in old),
        changed=tuple(name for name in new if name in old and new[name] is not old[name]),
        removed=tuple(name for name in old if name not in new),
    )


async def test_a_reload_changes_only_differences(local: LocalState) -> None:
    web = service("web", ttl("w"))
    db = service("db", ttl("d"))
    node = ttl("node")
    await local.start([web, db], [node])
    for check_id in ("w", "d", "node"):
        local.runs.update_ttl(check_id, "passing", check_id)
    before = dict(local.checks)
    changes = await reload(
        local, [web, replace(db, port=5), service("new")], [replace(node, notes="n")]
    )
    assert changes == DefinitionChanges(
        added=("service new",), changed=("service db", "check node"), removed=()
    )
    assert local.checks["w"] is before["w"]
    assert local.checks["d"] is before["d"]
    assert local.checks["node"] is not before["node"]
    assert state_of(local, "node") == ("passing", "node")
    changes = await reload(local, [web], [])
    assert changes.removed == ("service db", "service new", "check d", "check node")
    assert (list(local.services), list(local.checks)) == (["web"], ["w"])
    assert await reload(local, [web], []) == DefinitionChanges()


async def test_a_reload_restores_definitions_removed_over_http(local: LocalState) -> None:
    web = service("web", ttl("w"))
    await local.start([web])
    await local.remove_check("w")
    assert (await reload(local, [web], [])).added == ("check w",)
    await local.remove_service("web")
    assert (await reload(local, [web], [])).added == ("service web", "check w")


async def test_a_reload_keeps_registrations_over_http(local: LocalState) -> None:
    await local.start([service("web")])
    await local.add_service(service("api", ttl("a")))
    await local.add_check(ttl("extra", service_id="web"))
    await reload(local, [service("web", port=1)], [])
    assert sorted(local.services) == ["api", "web"]
    assert sorted(local.checks) == ["a", "extra"]
    await reload(local, [service("api", port=9)], [])
    assert local.services["api"].source == "file"
    assert sorted(local.checks) == ["a"]


@pytest.mark.parametrize(
    ("definition", "text"),
    [
        (CheckDefinition(id="x", name="x", ttl_ns=1, service_id="none"), "does not exist"),
        (CheckDefinition(id="x", name="x", plugin_type="odd", interval_ns=SECOND), 'type "odd"'),
        (CheckDefinition(id="x", name="x", http="http://h"), "Interval must be > 0"),
        (CheckDefinition(ttl_ns=1), "CheckID missing"),
    ],
)
async def test_a_bad_reload_changes_nothing(
    local: LocalState, definition: CheckDefinition, text: str
) -> None:
    await local.start([service("web", ttl("w"))])
    with pytest.raises(ConfigError, match=text):
        await reload(local, [service("other")], [definition])
    assert (list(local.services), list(local.checks)) == (["web"], ["w"])


async def test_a_file_may_define_a_check_for_its_service(local: LocalState) -> None:
    await local.start([service("web")], [ttl("w", service_id="web")])
    assert local.checks["w"].service_name == "web"


async def test_changed_tags_in_a_file_reach_its_checks(local: LocalState) -> None:
    await local.start([service("web", ttl("a"), tags=("v1",))])
    await reload(local, [service("web", ttl("a"), tags=("v2",))], [])
    assert local.checks["a"].service_tags == ("v2",)
