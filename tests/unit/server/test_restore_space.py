"""A restore that would fill a server's disk is refused before anything changes."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

import pytest

from registry.calls.cluster import OwnSpaceCall, RestoreSpaceCall
from registry.cli.main import main
from registry.server import restore_space
from registry.server.restore_space import RestoreSpace, needed_bytes
from registry.state.level import FEATURE_LEVEL
from registry.testing.process import wait_until
from registry.values.fields.levels import Need
from support.access.guarded import ROOT, GuardedThread, guarded_thread
from support.agents.servers import steady_cluster_of


def snapshot(agent: GuardedThread, verb: str, *words: str) -> int:
    return main(["snapshot", verb, f"-http-addr={agent.address}", f"-token={ROOT}", *words])


def test_a_full_follower_prevents_a_restore_unless_it_is_overruled_or_older(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    file = str(tmp_path / "saved.snap")
    full = tmp_path / "b" / "store"
    real = shutil.disk_usage(tmp_path)

    def usage(path: Path) -> Any:
        return real._replace(free=100 if path == full else 20 << 20)

    with guarded_thread(tmp_path, "a", "-server", "-bootstrap") as leader:
        join = f"-retry-join=127.0.0.1:{leader.ok('GET agent/self')['Member']['Port']}"
        with guarded_thread(tmp_path, "b", "-server", join):
            raft = "GET operator/raft/configuration"
            wait_until(lambda: len(leader.ok(raft)["Servers"]) == 2, "the second server")
            assert snapshot(leader, "save", file) == 0
            leader.ok("PUT kv/newer")
            monkeypatch.setattr(shutil, "disk_usage", usage)
            monkeypatch.setattr(restore_space, "ANSWER_S", 30)

            assert snapshot(leader, "restore", file) == 1
            lack = f"full: b needs 1 MiB more than the 0 MiB that are free in {full}. "
            assert lack in capsys.readouterr().err
            assert leader.send("GET kv/newer").status == 200

            assert snapshot(leader, "restore", "-allow-low-disk", file) == 0
            assert leader.send("GET kv/newer").status == 404

            monkeypatch.setattr(OwnSpaceCall, "need", Need(FEATURE_LEVEL + 1, "a later call"))
            assert snapshot(leader, "restore", file) == 0


async def test_silent_and_dead_servers_are_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    async def own_error(self: RestoreSpace, call: OwnSpaceCall) -> str:
        if not self.consensus.is_leader:
            await asyncio.Event().wait()
        return "is full"

    monkeypatch.setattr(RestoreSpace, "_own_error", own_error)
    monkeypatch.setattr(restore_space, "ANSWER_S", 0.05)
    async with steady_cluster_of(3) as cluster, asyncio.timeout(30):
        leader = await cluster.leader()
        await cluster.kill(await cluster.follower())
        assert len(await leader.server.ask(RestoreSpaceCall(1))) == 1


@pytest.mark.parametrize(
    ("state_mib", "store_mib", "peak_mib"),
    [(10, 19, 67), (10, 28, 77), (48, 95, 332), (48, 143, 317)],
)
def test_the_estimate_is_a_little_above_the_measured_growth(
    state_mib: int, store_mib: int, peak_mib: int
) -> None:
    """The figures are from three servers with random values, on disks with plenty of room."""
    assert peak_mib <= needed_bytes(state_mib << 20, store_mib << 20) >> 20 <= 1.3 * peak_mib


def test_a_large_restore_needs_less_in_proportion() -> None:
    """This restore was measured to take 610 MiB."""
    assert 610 <= needed_bytes(238 << 20, 477 << 20) >> 20 <= 4 * 238
