"""Releases and drains as causes, on a real agent."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from registry.features.appconfig.rollouts import hints
from registry.runtime.wall_clock import now_ms
from support.access.guarded import Guarded, guarded_agent
from support.agents.programs import LASTING, fleet_of
from support.leaks.cluster import new_key, write_keys
from support.timing.waiting import until

FILES = {"web/default.yaml": "pool: 5", "_shared/default.yaml": "domain: a"}


async def only_cause(agent: Guarded) -> Any:
    (cause,) = (await agent.until("internal/ui/health/triage", lambda it: it["Causes"]))["Causes"]
    return cause


async def test_after_a_rollback_the_good_release_is_not_blamed() -> None:
    async with guarded_agent() as agent, fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(2)
        await fleet.apply(FILES | {"web/default.yaml": "good: 1"}, Now=True)
        await until(lambda: all(each.has_seen("good") for each in programs))
        await fleet.baking(await fleet.apply(FILES | {"web/default.yaml": "new: 1"}, LASTING))
        await agent.ok("PUT release/abort/3")
        await agent.until(
            "release/status/web", lambda it: {each["Release"] for each in it["Instances"]} == {2}
        )
        (canary,) = (each for each in programs if each.has_seen("new"))
        canary.check = lambda _: False
        cause = await only_cause(agent)
        assert (cause["Hint"]["Kind"], cause["Hint"]["Name"]) == ("rollback", "3")
        assert (cause["Kind"], cause["Instance"]) == ("service", canary.id)


async def test_a_release_is_named_by_its_files_also_after_a_restart() -> None:
    async with guarded_agent() as agent, fleet_of(agent, FILES) as fleet:
        (old,) = await fleet.start(1)
        await fleet.apply(FILES | {"_shared/default.yaml": "fatal: true"}, Now=True)
        assert (await only_cause(agent))["Hint"]["App"] == "_shared"
        await fleet.remove(old)
        await agent.until("health/service/web", lambda it: not it)
        await fleet.start(1)
        assert (await only_cause(agent))["Name"] == "release 2"


async def test_a_drained_node_or_zone_is_one_cause() -> None:
    async with guarded_agent() as agent:
        node = {"Node": "n1", "Address": "10.0.0.1", "NodeMeta": {"zone": "north"}}
        for name in "ab":
            await agent.ok("PUT catalog/register", body=node | {"Service": {"Service": name}})
        for kind, name in ("node", "n1"), ("zone", "north"):
            await agent.ok("PUT drains?force", body={kind.title(): name})
            cause = await only_cause(agent)
            assert (cause["Kind"], cause["Name"], len(cause["Services"])) == (kind, name, 2)
            (cause,) = (await agent.ok("GET internal/ui/health/triage?service=b"))["Causes"]
            assert cause["Services"][0]["Name"] == "b"
            await agent.ok(f"DELETE drains?{kind}={name}")


@pytest.mark.parametrize(
    ("steps", "hint"),
    [
        ("key fail", ("release", "release 2")),
        ("rollback fail", ("release", "release 2")),
        ("runs-2 rollback fail", ("release", "release 2")),
        ("runs-2 rollback runs-3 fail", ("rollback", "2")),
        ("runs-2 rollback fail runs-3", ("rollback", "2")),
        ("runs-2 rollback fail runs-3-late", None),
        ("runs-2 fail next stop fail runs-3", ("release", "release 2")),
        ("runs-2 fail next back-to-2 runs-4", ("release", "release 2")),
        ("runs-2 fail rollback", ("release", "release 2")),
        ("key runs-2 fail rollback runs-3", None),
        ("runs-2 fail rollback back-to-2 runs-4", ("release", "release 2")),
        ("drain", ("drain", "web")),
    ],
)
async def test_what_follows_a_bad_release(
    steps: str, hint: tuple[str, str] | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hints, "_REPORT_LAG_MS", 0 if "-late" in steps else 30_000)
    instance = {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "web"}}
    check = {"Name": "c", "ServiceID": "web", "Status": "critical"}
    report = {"Node": "n1", "Instance": "web"}
    requests: dict[str, tuple[str, Any]] = {
        "start": ("catalog/register", instance),
        "good": ("release/apply", {"Files": {"web/default.yaml": "a: 1"}, "Now": True}),
        "bad": ("release/apply", {"Files": {"web/default.yaml": "a: 2"}, "Now": True}),
        "key": ("kv/config/web/log-level", {}),
        "rollback": ("release/apply", {"Rollback": 1}),
        "runs-2": ("appconfig/web/running", report | {"Release": 2}),
        "runs-3": ("appconfig/web/running", report | {"Release": 3}),
        "runs-4": ("appconfig/web/running", report | {"Release": 4}),
        "next": ("release/apply", {"Files": {"web/default.yaml": "a: 2\nb: 1"}, "Now": True}),
        "back-to-2": ("release/apply", {"Rollback": 2, "AllowDeletes": True}),
        "stop": ("catalog/deregister", {"Node": "n1", "ServiceID": "web"}),
        "drain": ("drains?force", {"Service": "web"}),
        "fail": ("catalog/register", instance | {"Check": check}),
    }
    async with guarded_agent() as agent:
        for step in "start", "good", "bad", *steps.split():
            path, body = requests[step.removesuffix("-late")]
            await agent.ok(f"PUT {path}", body=body)
            await next_millisecond()
        found = (await only_cause(agent))["Hint"]
        assert (found and (found["Kind"], found["Name"])) == hint


@pytest.mark.parametrize(
    ("bad", "rollback", "kind"),
    [
        ({"Secret": True}, {}, "release"),
        ({"Secret": True, "Profile": "dev"}, {}, "service"),
        ({"Secret": True}, {"Secrets": True}, "service"),
        ({"Application": "_shared"}, {"Only": ["web"]}, "release"),
        ({"Application": "_shared"}, {}, "service"),
    ],
)
async def test_a_partial_rollback_does_not_clear_a_release(
    tmp_path: Path, bad: dict[str, Any], rollback: dict[str, Any], kind: str
) -> None:
    value = {"Application": "web", "Name": "a", "Value": "1"}
    async with guarded_agent(secrets={"key_file": write_keys(tmp_path / "k", new_key())}) as agent:
        await agent.register("n1", "web")
        for body in {"Files": FILES}, {"Set": [value, value | bad | {"Name": "b"}]}:
            await agent.ok("PUT release/apply", body=body | {"Now": True})
        await next_millisecond()
        check = {"Name": "web-check", "ServiceID": "web", "Status": "critical"}
        await agent.register("n1", "web", Check=check)
        await agent.ok("PUT release/apply", body={"Rollback": 1} | rollback)
        report = {"Node": "n1", "Instance": "web", "Release": 3}
        await agent.ok("PUT appconfig/web/running", body=report)
        assert (await only_cause(agent))["Kind"] == kind


async def next_millisecond() -> None:
    """Hints are ordered by their times."""
    began_ms = now_ms()
    await until(lambda: now_ms() > began_ms)
