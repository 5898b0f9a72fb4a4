"""An upgrade can be undone until the operator finishes it, and nothing else raises the level."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from registry import __version__
from registry.agent.self_checks.dry_run_start import dry_run_start
from registry.app.validation import validate_paths
from registry.hooks import hookimpl
from registry.state.level import FEATURE_LEVEL
from registry.testing.process import wait_until
from support.access.configured import client_of
from support.access.guarded import ACL, AS_ROOT, ROOT, Guarded, guarded_agent
from support.upgrades.open_upgrade import as_next_version, upgraded_agent
from support.upgrades.stored import DIRECTORY, level_of_state, recorded_in, server_in
from tools.docs.manual import DOCS

FINISH = "operator finish-upgrade"
VERSIONS = recorded_in(DIRECTORY)

Capture = pytest.CaptureFixture[str]


async def is_open(agent: Guarded) -> bool:
    return FINISH in str(await agent.ok("GET operator/findings"))


@asynccontextmanager
async def old_client(server: Guarded, data_dir: Path) -> AsyncIterator[str]:
    with patch("registry.agent.gossip.pool_settings.announced_level", lambda: FEATURE_LEVEL):
        async with client_of(server, data_dir) as client:
            yield client.agent.node.config.node_name


def test_old_data_keeps_its_level_until_the_finish(tmp_path: Path) -> None:
    stored = max(VERSIONS.values(), key=lambda each: each.level)
    stored.write_directory(tmp_path / "data")
    # An old configuration file may still have this setting.
    with as_next_version(), server_in(tmp_path, feature_level_max=1) as agent:
        agent.client.put("/v1/release/promote/cart")
        agent.client.put("/v1/release/apply", json_body={"Files": {"new/default.yaml": "a: 1"}})
        assert level_of_state(agent.client) == stored.level
        agent.client.put("/v1/operator/finish-upgrade?force")
        assert level_of_state(agent.client) == FEATURE_LEVEL + 1


async def test_status_shows_an_open_upgrade_and_the_timeline_its_finish(capsys: Capture) -> None:
    async with upgraded_agent() as agent:
        assert await agent.run_command(ROOT, "status") == 0
        assert FINISH in capsys.readouterr().out
        assert await agent.run_command(await agent.token(operator="read"), FINISH, "-force") == 1
        assert await is_open(agent)

        operator = await agent.issue('operator = "write"')
        for outcome in ("The upgrade is finished", "No upgrade is open"):
            assert await agent.run_command(operator.secret, FINISH) == 0
            assert outcome in capsys.readouterr().out
        assert not await is_open(agent)
        (entry,) = (await agent.ok("GET timeline?kind=upgrade"))["Entries"]
        assert operator.accessor in str(entry["Author"])


async def test_an_old_client_and_a_dead_plugin_need_force(tmp_path: Path, capsys: Capture) -> None:
    plugins = {"dead": SimpleNamespace(registry_check_types=hookimpl(lambda: None))}
    async with upgraded_agent(plugins) as agent, old_client(agent, tmp_path) as name:
        await agent.until("operator/findings", lambda it: "plugin dead" in str(it))
        assert await agent.run_command(ROOT, FINISH) == 2
        printed = capsys.readouterr().out
        assert f"{name} still runs an old version" in printed
        assert "the plugin dead cannot be loaded" in printed

        without_nodes = await agent.token(operator="write")
        assert await agent.run_command(without_nodes, FINISH) == 2
        assert f"{name} still runs" not in capsys.readouterr().out
        assert await is_open(agent)
        assert await agent.run_command(without_nodes, FINISH, "-force") == 0
        assert not await is_open(agent)


async def test_the_primary_datacenter_finishes_last(capsys: Capture) -> None:
    tokens = {"agent": ROOT, "replication": ROOT}
    second: dict[str, Any] = {"acl": ACL | {"tokens": tokens}, "primary_datacenter": "dc1"}
    async with upgraded_agent() as primary:
        second["retry_join_wan"] = [f"127.0.0.1:{primary.ports.serf_wan}"]
        async with upgraded_agent(datacenter="dc2", **second) as secondary:
            assert await primary.run_command(ROOT, FINISH) == 2
            assert "dc2 has not finished its upgrade" in capsys.readouterr().out
            assert await primary.run_command(ROOT, FINISH, "-datacenter=dc2", "-force") == 0
            assert [await is_open(each) for each in (primary, secondary)] == [True, False]
            assert await primary.run_command(ROOT, FINISH) == 0


def test_a_restore_keeps_the_level_of_the_cluster(tmp_path: Path) -> None:
    with server_in(tmp_path) as agent:
        agent.client.put("/v1/snapshot", body=VERSIONS["0.12.0"].archive())
        assert FINISH not in str(agent.client.get("/v1/operator/findings").json())
        wait_until(lambda: level_of_state(agent.client) == FEATURE_LEVEL, "the stored level")


async def test_a_newer_snapshot_is_refused_until_the_finish() -> None:
    with as_next_version():
        async with guarded_agent() as new:
            assert not await is_open(new)
            snapshot = (await new.send("GET snapshot")).content
    async with upgraded_agent() as agent:
        await agent.ok("PUT kv/before")
        refusal = await agent.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)
        assert (refusal.status_code, FINISH in refusal.text) == (409, True)
        assert await agent.status("GET kv/before") == 200
        await agent.ok("PUT operator/finish-upgrade")
        await agent.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)
        assert await agent.status("GET kv/before") == 404


async def test_a_trial_start_refuses_a_version_that_cannot_read_the_data() -> None:
    trial = await dry_run_start("a", ["-dev"], data_level=FEATURE_LEVEL + 1)
    assert "the installed version cannot read" in trial.objection


def test_the_step_for_compose_validates_a_container_without_files(tmp_path: Path) -> None:
    page = (DOCS / "upgrade.md").read_text()
    (tmp_path / "consul/config").mkdir(parents=True)
    for text, name in re.findall(r"echo '(.*)' > ([\w.]+)\n", page):
        (tmp_path / name).write_text(text)
    (paths,) = re.findall("node1 validate (.*)", page)
    assert not validate_paths([f"{tmp_path}{each}" for each in paths.split()]).errors.found


@pytest.mark.parametrize(
    ("package", "version", "is_named"),
    [
        ("registry-backup", "0.9.0", True),
        ("registry-backup", __version__, False),
        ("registry-of-a-team", "0.9.0", False),
    ],
)
async def test_a_plugin_of_ours_that_was_left_out_is_named(
    tmp_path: Path, capsys: Capture, package: str, version: str, is_named: bool
) -> None:
    plugin = SimpleNamespace(registry_stop=hookimpl(lambda: None))
    dist = SimpleNamespace(name=package, version=version)
    point = SimpleNamespace(name="mine", module="mine", dist=dist, load=lambda: plugin)
    (tmp_path / "agent.json").write_text('{"data_dir": "data"}')
    text = f"plugin mine has version {version}"
    with patch("registry.plugins.discovery.entry_points", lambda group: [point]):
        assert (text in str(validate_paths([str(tmp_path)]))) == is_named
        async with upgraded_agent() as agent:
            for command in ("status", FINISH):
                assert bool(await agent.run_command(ROOT, command)) == is_named
                assert (text in "".join(capsys.readouterr())) == is_named
