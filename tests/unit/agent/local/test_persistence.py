"""Restarts of the agent: restored registrations and states, and unreadable files."""

import asyncio
from pathlib import Path

import pytest

from registry.agent.local.persistence import (
    ERASE_AFTER_S,
    stored_services,
)
from registry.agent.local.record_file import RecordFile
from registry.agent.local.state import LocalState
from registry.errors import StorageError
from registry.values.definitions import CheckDefinition
from support.agents.local_agent import make_local, running, service, state_of, ttl
from support.timing.manual_clock import ManualClock


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


def files(data_dir: Path) -> dict[str, int]:
    """Return the number of stored records of each kind."""
    file = RecordFile(data_dir / "registrations")
    file.read()
    return {kind: len(file.values(kind)) for kind in ("services", "checks")}


async def restarted(clock: ManualClock, data_dir: Path, **options: object) -> LocalState:
    local = make_local(clock, data_dir=data_dir, **options)  # type: ignore[arg-type]
    await local.start()
    return local


async def test_registrations_survive_a_restart(tmp_path: Path, clock: ManualClock) -> None:
    first = await restarted(clock, tmp_path)
    full = service(
        "web", ttl("a", status="passing", notes="n"), id="web/1", tags=("t",), meta={"k": "v"}
    )
    await first.add_service(full)
    await first.add_check(ttl("node é"))
    await first.enter_maintenance("web/1", "because")
    await first.enter_maintenance(reason="upgrade")
    second = await restarted(clock, tmp_path)
    assert second.services["web/1"].definition == first.services["web/1"].definition
    assert sorted(second.checks) == sorted(first.checks)
    assert second.checks["_node_maintenance"].definition.notes == "upgrade"
    assert second.checks["_service_maintenance:web/1"].type_name == "maintenance"
    assert second.checks["a"].service_name == "web"
    # No state was stored, and the status from the registration may be wrong by now.
    assert state_of(second, "a") == ("critical", "")
    assert second.services["web/1"].source == "api"


async def test_removals_survive_a_restart(tmp_path: Path, clock: ManualClock) -> None:
    first = await restarted(clock, tmp_path)
    await first.add_service(service("web", ttl("a"), ttl("b")))
    await first.add_service(service("web", ttl("b")), replace_checks=True)
    await first.add_check(ttl("c"))
    await first.remove_check("c")
    assert files(tmp_path) == {"services": 1, "checks": 1}
    await first.remove_service("web")
    second = await restarted(clock, tmp_path)
    assert not second.services
    assert not second.checks
    assert files(tmp_path) == {"services": 0, "checks": 0}


async def test_ttl_states_survive_until_they_expire(tmp_path: Path, clock: ManualClock) -> None:
    first = await restarted(clock, tmp_path)
    await first.add_service(service("web", ttl("long", 60), ttl("short", 5), ttl("silent")))
    async with running(first):
        first.runs.update_ttl("long", "passing", "old")
        first.runs.update_ttl("long", "warning", "new")
        first.runs.update_ttl("short", "passing", "")
    await clock.advance(10)
    second = await restarted(clock, tmp_path)
    assert state_of(second, "long") == ("warning", "new")
    assert state_of(second, "short") == ("critical", "TTL expired")
    assert state_of(second, "silent") == ("critical", "")
    async with running(second):
        await clock.advance(61)
        assert state_of(second, "long")[1].endswith("follows): new")
        await second.remove_service("web")
    assert files(tmp_path) == {"services": 0, "checks": 0}


async def test_ttl_states_of_checks_from_files(tmp_path: Path, clock: ManualClock) -> None:
    definitions = [service("web", ttl("a"))]
    first = make_local(clock, data_dir=tmp_path)
    await first.start(definitions)
    async with running(first):
        first.runs.update_ttl("a", "passing", "fine")
    assert files(tmp_path) == {"services": 0, "checks": 0}
    second = make_local(clock, data_dir=tmp_path)
    await second.start(definitions)
    assert state_of(second, "a") == ("passing", "fine")
    third = make_local(clock, data_dir=tmp_path)
    await third.start()
    async with running(third):
        pass
    assert (tmp_path / "check-states").read_bytes() == b""  # its check no longer exists


async def test_files_win_over_registrations(tmp_path: Path, clock: ManualClock) -> None:
    first = await restarted(clock, tmp_path)
    await first.add_service(service("web", ttl("a", notes="api"), port=1))
    await first.add_service(service("other"))
    second = make_local(clock, data_dir=tmp_path)
    await second.start([service("web", port=2)], [ttl("a", notes="file")])
    found = second.services["web"]
    assert (found.definition.port, found.source) == (2, "file")
    assert second.checks["a"].definition.notes == "file"
    assert files(tmp_path) == {"services": 1, "checks": 0}


async def test_a_check_from_a_file_for_a_registered_service(
    tmp_path: Path, clock: ManualClock
) -> None:
    first = await restarted(clock, tmp_path)
    await first.add_service(service("web"))
    second = make_local(clock, data_dir=tmp_path)
    await second.start([], [ttl("a", service_id="web")])
    assert second.checks["a"].service_name == "web"


async def test_a_check_registered_for_a_service_from_a_file_is_removed_with_it(
    tmp_path: Path, clock: ManualClock
) -> None:
    local = make_local(clock, data_dir=tmp_path)
    await local.start([service("web")])
    await local.add_check(ttl("a", service_id="web"))
    await local.files.apply([], [])
    assert files(tmp_path)["checks"] == 0


async def test_a_check_that_may_no_longer_run_is_kept_on_disk(
    tmp_path: Path, clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    first = await restarted(clock, tmp_path)
    await first.add_check(
        CheckDefinition(id="s", name="s", args=("true",), interval_ns=1_000_000_000)
    )
    second = await restarted(clock, tmp_path, enable_script_checks=False)
    assert (second.checks["s"].status, second.checks["s"].runner) == ("critical", None)
    assert "Scripts are disabled" in caplog.text
    third = await restarted(clock, tmp_path)
    assert list(third.checks) == ["s"]


async def test_a_directory_that_cannot_be_written(tmp_path: Path, clock: ManualClock) -> None:
    local = await restarted(clock, tmp_path)
    (tmp_path / "registrations").mkdir()
    with pytest.raises(StorageError, match=r"cannot write .*registrations"):
        await local.add_service(service("web"))
    assert not local.services


async def test_many_states_cause_few_writes(tmp_path: Path, clock: ManualClock) -> None:
    local = await restarted(clock, tmp_path)
    await local.add_check(ttl("a"))
    async with running(local):
        for number in range(500):
            local.runs.update_ttl("a", "passing", str(number))
    assert (tmp_path / "check-states").read_bytes().count(b"\n") < 5
    second = await restarted(clock, tmp_path)
    assert state_of(second, "a") == ("passing", "499")


async def test_a_cancelled_registration_is_completed(tmp_path: Path, clock: ManualClock) -> None:
    """If the client disconnects during the write, memory and disk stay equal."""
    local = await restarted(clock, tmp_path)
    for cancelled_after in range(4):
        name = f"web-{cancelled_after}"
        async with asyncio.TaskGroup() as group:
            task = group.create_task(local.add_service(service(name)))
            for _ in range(cancelled_after):
                await asyncio.sleep(0)
            task.cancel()
        assert (name in local.services) == stored_services(str(tmp_path))(name)
    assert local.services  # at least one had started


@pytest.mark.parametrize("line", [b"\0\0\xff\n", b'[["services","bad",{"service":7}]]\n'])
async def test_damaged_lines_are_logged_skipped_and_kept(
    tmp_path: Path, clock: ManualClock, caplog: pytest.LogCaptureFixture, line: bytes
) -> None:
    path = tmp_path / "registrations"
    path.write_bytes(line)
    await (await restarted(clock, tmp_path)).add_service(service("good"))
    assert list((await restarted(clock, tmp_path)).services) == ["good"]
    assert line[:-2] in path.read_bytes()
    assert str(path) in caplog.text


async def test_an_unreadable_file_prevents_the_start(tmp_path: Path, clock: ManualClock) -> None:
    (tmp_path / "registrations").mkdir()
    with pytest.raises(StorageError, match=r"cannot read .*registrations"):
        await restarted(clock, tmp_path)


async def test_old_tokens_leave_the_disk(tmp_path: Path, clock: ManualClock) -> None:
    path = tmp_path / "registrations"
    crashed = await restarted(clock, tmp_path)
    await crashed.add_service(service("web", token="token-0"))
    await crashed.add_service(service("web", token="token-1"))
    local = await restarted(clock, tmp_path)
    async with running(local):
        for number in range(2):
            await clock.advance(0)
            await clock.advance(ERASE_AFTER_S)
            await local.add_check(ttl("a"))  # waits for the thread
            assert b"token-%d" % number not in path.read_bytes()
            await local.add_service(service("web", token=f"token-{number + 2}"))
        await local.remove_service("web")
    assert b"token-" not in path.read_bytes()
