"""Backups of a running agent: schedule, dry-run load, retention, status and permissions."""

import asyncio
import json
import re
import shutil
import stat
import sys
import tempfile
import time
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import registry_backup
from registry_backup import checks, commands, schedule
from registry_backup.directory import Directory
from registry_backup.settings import Settings
from registry_backup.status import Backup, Failure, Status

from registry.cli.plugin_commands import run_command
from registry.errors import DiskFull
from registry.plugin_api import SnapshotInfo
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.access.guarded import ACL, AS_ROOT, ROOT, Guarded
from support.access.secrets import with_secrets
from support.leaks.cluster import new_key, write_keys
from support.timing.waiting import until


def section(directory: Path, **more: Any) -> dict[str, Any]:
    return {"plugins": {"settings": {"backup": {"directory": str(directory), **more}}}}


def agent_with(config: dict[str, Any]) -> AbstractAsyncContextManager[InProcessAgent]:
    return agent_in_process({"backup": registry_backup}, config=config)


async def status_of(agent: InProcessAgent) -> Any:
    return (await agent.http.get("/v1/backup")).raise_for_status().json()


async def next_backup(agent: InProcessAgent, after: Path | None = None) -> Path:
    """Wait until the status names another file than `after`, and return it."""

    async def is_saved() -> bool:
        last = (await status_of(agent))["Last"]
        return last is not None and last["File"] != str(after)

    await until(is_saved)
    return Path((await status_of(agent))["Last"]["File"])


async def next_failure(agent: InProcessAgent, after: Any = None) -> Any:
    """Wait until the status has another failure than `after`, and return the status."""

    async def has_failed() -> bool:
        return (await status_of(agent))["Failure"] not in (None, after)

    await until(has_failed)
    return await status_of(agent)


async def back_up(agent: InProcessAgent, after: Path) -> Path:
    assert (await agent.http.post("/v1/backup")).status_code == 200
    return await next_backup(agent, after)


async def back_up_a_secret(agent: InProcessAgent) -> Path:
    """Release a secret as root, and return the first backup that holds it."""
    agent.http.headers.update(AS_ROOT)
    await until(Guarded(agent).is_ready)
    first = await next_backup(agent)
    for body in with_secrets("web", password="text"):
        await Guarded(agent).ok("PUT release/apply", body=body)
    return await back_up(agent, first)


async def findings(agent: InProcessAgent) -> str:
    found = (await agent.http.get("/v1/operator/findings")).raise_for_status().json()
    return " ".join(each["Text"] for each in found if each["Check"] == "backup")


async def test_the_panel_shows_the_status(tmp_path: Path) -> None:
    config = {**section(tmp_path / "<b>"), "ui_config": {"enabled": True}}
    async with agent_with(config) as agent:
        file = await next_backup(agent)
        page = (await agent.http.get("/ui/panels/backup/status")).raise_for_status().text
    assert f"/&lt;b&gt;/{file.name}</td>" in page
    assert "<th>Next backup</th>" in page


async def run(command: str, agent: InProcessAgent, *flags: str) -> int:
    (found,) = [each for each in commands.COMMANDS if each.name == f"backup {command}"]
    words = [f"-http-addr={agent.http.base_url}", *flags]
    return await asyncio.to_thread(run_command, found, words)


async def test_backups_are_private_can_be_restored_and_old_ones_go(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = tmp_path / "new"
    async with agent_with(section(directory, keep=2)) as agent:
        first = await next_backup(agent)
        await agent.http.put("/v1/kv/a", content=b"saved")
        second = await back_up(agent, await back_up(agent, first))
        assert await run("now", agent) == 0
        third = await next_backup(agent, second)
        await until(lambda: set(directory.iterdir()) == {first, second, third})
        assert [stat.S_IMODE(each.stat().st_mode) for each in (directory, third)] == [0o700, 0o600]

        status = await status_of(agent)
        assert status["NextTimeMs"] == status["Last"]["TimeMs"] + 3_600_000
        assert status["Last"]["SizeBytes"] == third.stat().st_size
        assert await run("status", agent) == 0
        assert f"File          test-node:{third}\n" in capsys.readouterr().out
        assert await run("status", agent, "-format=json") == 0
        assert json.loads(capsys.readouterr().out) == status
        assert "consul_plugins_backup_saved 4\n" in (await agent.http.get("/metrics")).text

        await agent.http.put("/v1/kv/a", content=b"changed")
        (await agent.http.put("/v1/snapshot", content=third.read_bytes())).raise_for_status()
        assert (await agent.http.get("/v1/kv/a?raw")).text == "saved"
        assert agent.report("backup")["Errors"] == []


async def test_a_backup_that_is_cancelled_while_its_file_is_created_leaves_nothing(
    tmp_path: Path,
) -> None:
    loop = asyncio.get_running_loop()
    partial = tmp_path / "partial"
    files = []

    def create(term: int) -> Any:
        loop.call_soon_threadsafe(saving.cancel)
        files.append(partial.open("wb"))
        return files[0]

    directory = Mock(create_partial=create, partial_path=lambda term: partial)
    async with asyncio.TaskGroup() as group:
        saving = group.create_task(schedule.Schedule(Mock())._save(directory, 1, is_extra=False))
    assert files[0].closed
    assert not partial.exists()


async def test_a_damaged_snapshot_does_not_count_and_deletes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("registry_backup.status.RETRY_S", 0.05)
    async with agent_with(section(tmp_path, keep=1)) as agent:
        good = await next_backup(agent)
        with monkeypatch.context() as damage:
            damage.setattr(schedule, "sync", lambda file: file.truncate(file.tell() // 2))
            await agent.http.post("/v1/backup")
            status = await next_failure(agent)
            assert status["Last"]["File"] == str(good)
            assert status["Failure"]["Error"].startswith("Corrupt: ")
            await until(lambda: list(tmp_path.iterdir()) == [good])
            assert "The last backup failed on test-node: Corrupt" in await findings(agent)
            assert await run("status", agent) == 1
            assert "on test-node: Corrupt: " in capsys.readouterr().out
        retried = await next_backup(agent, good)
        assert (await status_of(agent))["Failure"] is None
        await until(lambda: set(tmp_path.iterdir()) == {good, retried})


@pytest.mark.parametrize("is_store_full", [False, True])
async def test_after_a_failure_a_request_and_new_settings_act_at_once(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    is_store_full: bool,
) -> None:
    (tmp_path / "file").touch()
    async with agent_with({}) as agent:
        with monkeypatch.context() as full:
            if is_store_full:
                full.setattr(schedule.Schedule, "_write", AsyncMock(side_effect=DiskFull("full")))
            agent.write_config("backup.json", section(tmp_path / "file"))
            await agent.http.put("/v1/agent/reload")
            status = await next_failure(agent)
            assert status["NextTimeMs"] == status["Failure"]["TimeMs"] + 60_000
            await agent.http.post("/v1/backup")
            await next_failure(agent, status["Failure"])
        agent.write_config("backup.json", section(tmp_path))
        await agent.http.put("/v1/agent/reload")
        await next_backup(agent)
        assert (await status_of(agent))["Failure"] is None
        assert agent.report("backup")["Errors"] == []
    assert caplog.text.count("the backup failed: FileExistsError") == 2
    assert "Traceback" not in caplog.text


async def test_a_backup_counts_even_if_old_ones_cannot_be_deleted(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with agent_with(section(tmp_path, keep=1)) as agent:
        old = await back_up(agent, await next_backup(agent))
        old.unlink()
        old.mkdir()
        await back_up(agent, old)
        await until(lambda: "cannot delete old snapshots" in caplog.text)
        await back_up(agent, await next_backup(agent))
        assert agent.report("backup")["Errors"] == []


async def test_it_does_nothing_until_a_reload_configures_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with agent_with({}) as agent:
        assert (await agent.http.get("/v1/backup")).status_code == 404
        assert agent.report("backup")["Tasks"] == []
        assert await findings(agent) == ""
        agent.write_config("backup.json", section(tmp_path))
        await agent.http.put("/v1/agent/reload")
        first = await next_backup(agent)
        monkeypatch.setattr(schedule, "_now_ms", lambda: time.time_ns() // 1_000_000 + 60_000)
        agent.write_config("backup.json", section(tmp_path, interval_s=60))
        await agent.http.put("/v1/agent/reload")
        await next_backup(agent, first)


async def test_a_rotation_of_secrets_ends_with_a_backup_that_needs_no_old_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    old = new_key()
    new = new_key()
    secrets = {"key_file": write_keys(tmp_path / "keys", old)}
    async with agent_with({**section(tmp_path), "acl": ACL, "secrets": secrets}) as agent:
        await back_up_a_secret(agent)
        write_keys(tmp_path / "keys", new, old)
        await agent.http.put("/v1/agent/reload")
        assert await Guarded(agent).run_command(ROOT, "rotate secrets", "-reencrypt") == 0
        write_keys(tmp_path / "keys", new)
        await agent.http.put("/v1/agent/reload")
        assert (await findings(agent), await run("verify", agent, f"-token={ROOT}")) == ("", 0)
        monkeypatch.setattr(schedule.Schedule, "_save", AsyncMock(side_effect=DiskFull("full")))
        assert await Guarded(agent).run_command(ROOT, "rotate secrets", "-reencrypt") == 0
        assert "a new one has failed: DiskFull" in capsys.readouterr().err


async def test_a_missing_file_is_no_finding_while_it_is_being_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_saving = asyncio.Event()

    async def save_slowly(*_: object, is_extra: bool) -> None:
        is_saving.set()
        await asyncio.Event().wait()

    async with agent_with(section(tmp_path)) as agent:
        (await next_backup(agent)).unlink()
        await Guarded(agent).until("operator/findings", lambda it: "No such file" in str(it))
        assert "No such file" in await findings(agent)
        monkeypatch.setattr(schedule.Schedule, "_save", save_slowly)
        await agent.http.post("/v1/backup")
        await is_saving.wait()
        assert await findings(agent) == ""


async def test_a_file_that_is_not_checked_in_time_is_a_problem(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with agent_with(section(tmp_path)) as agent:
        await next_backup(agent)
        monkeypatch.setattr(schedule, "WAIT_S", 0)
        await Guarded(agent).until("backup", lambda it: "is not checked" in str(it.get("Problems")))


async def test_with_access_control_it_needs_no_token_but_its_clients_do(tmp_path: Path) -> None:
    async with agent_with({**section(tmp_path), "acl": ACL}) as started:
        agent = Guarded(started)
        await until(lambda: list(tmp_path.glob("*.snap")))
        operator = (await agent.issue('operator = "write"')).secret
        assert (await agent.send("GET backup", "")).status_code == 403
        assert (await agent.send("GET backup", operator)).status_code == 200
        assert (await agent.send("POST backup", operator)).status_code == 403
        assert (await agent.send("POST backup/verify", operator)).status_code == 403
        assert (await agent.send("POST backup")).status_code == 200


async def test_a_blank_server_deletes_no_backup_and_gives_no_advice(tmp_path: Path) -> None:
    async with agent_with(section(tmp_path, keep=1)) as agent:
        good = await back_up(agent, first := await next_backup(agent))
    async with agent_with(section(tmp_path, keep=1)) as agent:
        empty = await back_up(agent, await next_backup(agent))
        await back_up(agent, empty)
        await until(lambda: not empty.exists())
        assert (first.exists(), good.exists()) == (True, True)
        assert await findings(agent) == ""
        (await agent.http.put("/v1/snapshot", content=good.read_bytes())).raise_for_status()
        assert await next_backup(agent, first) > empty  # the newest file has the data again
        assert await findings(agent) == ""


async def test_a_clock_that_jumps_pushes_out_no_regular_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with agent_with(section(tmp_path, keep=1)) as agent:
        files = [await next_backup(agent)]
        for days in (8, 16):
            now_ms = time.time_ns() // 1_000_000 + days * 86_400_000
            monkeypatch.setattr(schedule, "_now_ms", lambda now_ms=now_ms: now_ms)
            files.append(await back_up(agent, files[-1]))
        await until(lambda: not files[1].exists())
        assert files[0].exists()


async def test_verify_and_the_findings_notice_a_missing_key_and_a_damaged_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(checks, "WAIT_S", 0.001)  # so that a restore takes several calls
    secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
    async with agent_with({**section(tmp_path), "acl": ACL, "secrets": secrets}) as agent:
        file = await back_up_a_secret(agent)
        assert (await run("verify", agent, f"-token={ROOT}"), await findings(agent)) == (0, "")
        for harm, reason in (
            (lambda: write_keys(tmp_path / "keys", new_key()), "is missing on test-node"),
            (lambda: file.write_bytes(file.read_bytes()[:200]), "failed to decompress"),
            (file.unlink, "No such file"),
        ):
            harm()
            assert await run("status", agent, f"-token={ROOT}") == 1
            assert reason in capsys.readouterr().out
            assert reason in await findings(agent)
            assert await run("verify", agent, f"-token={ROOT}") == 1
            assert reason in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("configured", "difference"), [("a", "backup on a; none on b"), ("b", "none on a; backup on b")]
)
async def test_a_server_without_the_settings_is_named_whether_it_leads_or_not(
    tmp_path: Path, configured: str, difference: str
) -> None:
    def server(name: str, flag: str) -> Any:
        config = section(tmp_path) if name == configured else {}
        return agent_in_process(
            {"backup": registry_backup},
            config={"node_name": name, **config},
            arguments=("-server", flag),
            data_dir=tmp_path / name,
        )

    async def is_reported() -> bool:
        return difference in (await leader.http.get("/v1/operator/findings")).text

    async with server("a", "-bootstrap") as leader:
        port = (await leader.http.get("/v1/agent/self")).json()["Member"]["Port"]
        async with server("b", f"-retry-join=127.0.0.1:{port}"):
            await until(is_reported)


@pytest.mark.parametrize(("age_s", "count"), [(3700, 0), (7300, 1)])
def test_an_old_backup_is_a_finding(age_s: int, count: int) -> None:
    assert len(checks.schedule_findings(Status(last=saved_at(0)), 3600, age_s * 1000)) == count


def test_our_systemd_unit_can_write_to_the_documented_directory() -> None:
    folders = Path(__file__).resolve().parents
    (directory,) = re.findall(r'"directory": "(.*?)"', (folders[1] / "README.md").read_text())
    unit = (folders[3] / "examples/deploy/systemd/registry.service").read_text()
    (names,) = re.findall(r"(?m)^StateDirectory=(.*)", unit)
    assert directory in [f"/var/lib/{name}" for name in names.split()]


def saved_at(time_ms: int) -> Backup:
    return Backup(time_ms=time_ms, node="n", file="f", index=1, size_bytes=1)


@pytest.mark.parametrize(
    ("status", "due_ms"),
    [
        pytest.param(Status(), 50_000, id="first"),
        pytest.param(Status(last=saved_at(45_000)), 55_000, id="after-the-interval"),
        pytest.param(Status(last=saved_at(1_000)), 50_000, id="missed"),
        pytest.param(Status(last=saved_at(51_000)), 61_000, id="other-clock-a-little-ahead"),
        pytest.param(Status(last=saved_at(900_000)), 50_000, id="other-clock-far-ahead"),
        pytest.param(
            Status(last=saved_at(45_000), failure=Failure(time_ms=46_000, node="n", error="e")),
            56_000,
            id="failed",
        ),
    ],
)
def test_when_a_backup_is_due(status: Status, due_ms: int) -> None:
    assert status.due_ms(interval_s=10, now_ms=50_000) == due_ms


def test_retention_spares_the_latest_snapshot_and_foreign_files(tmp_path: Path) -> None:
    directory = Directory(tmp_path, "dc1")
    foreign = {tmp_path / "dc1-by-hand.snap", tmp_path / "dc1-b-19700101T000000.000Z-1.snap"}
    for path in foreign:
        path.touch()

    def save(time_ms: int, index: int, origin: str = "a" * 36) -> Path:
        directory.create_partial(1).close()
        info = SnapshotInfo(index=index, term=1, state_bytes=1, cluster_id="a" * 36, origin=origin)
        return directory.publish(directory.partial_path(1), time_ms, info, is_extra=False)

    foreign.add(save(1, 1, origin="b" * 36))
    *_, newest, latest = map(save, (2_000, 99_000, 3_000, 1_005), (8, 9, 10, 7), strict=False)
    assert latest.name == "dc1-19700101T000001.005Z-7-aaaaaaaa.snap"
    assert directory.prune(2, latest) == 2
    assert set(tmp_path.iterdir()) == {*foreign, newest, latest}


def test_a_leader_deletes_partial_files_but_not_those_of_its_successor(tmp_path: Path) -> None:
    directory = Directory(tmp_path, "dc1")
    for term in (9, 10, 11):
        directory.partial_path(term).write_bytes(b"left")
    directory.create_partial(10).close()
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == {
        directory.partial_path(10): b"",
        directory.partial_path(11): b"left",
    }


@pytest.mark.parametrize(
    "given",
    [
        {"directory": "relative"},
        {"directory": "/a\0b"},
        {"directory": "/a", "keep": 0},
        {"directory": "/a", "interval_s": 0},
    ],
)
def test_invalid_settings_are_rejected(given: dict[str, Any]) -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(given, Settings)


@pytest.mark.parametrize(
    ("full", "fails"),
    [
        pytest.param({"data", "backups"}, True, id="beside-the-store"),
        pytest.param({"data", "tmp"}, True, id="temporary-files-beside-the-store"),
        pytest.param({"backups", "tmp"}, False, id="small-disk-of-its-own"),
        pytest.param({"data"}, False, id="server-on-another-disk"),
    ],
)
async def test_a_backup_leaves_the_server_its_disk_reserve(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, full: set[str], fails: bool
) -> None:
    """The directories in `full` are on a disk that has the reserve left, and nothing more."""
    directory = tmp_path / "backups"
    real = shutil.disk_usage(tmp_path)

    def usage(path: str | Path) -> Any:
        is_full = Path(path).relative_to(tmp_path).parts[0] in full
        return real._replace(free=64 << 20 if is_full else 1 << 30)

    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    monkeypatch.setattr("registry.agent.snapshot_file._SPOOL_BYTES_MAX", 1)
    async with agent_in_process(
        {"backup": registry_backup},
        config=section(directory),
        arguments=("-server", "-bootstrap"),
        data_dir=tmp_path / "data",
    ) as agent:
        first = await next_backup(agent)
        with monkeypatch.context() as patches:
            patches.setattr(shutil, "disk_usage", usage)
            await agent.http.post("/v1/backup")

            async def has_ended() -> bool:
                status = await status_of(agent)
                return bool(status["Failure"]) or status["Last"]["File"] != str(first)

            await until(has_ended)
            assert ("must keep 64 MiB free" in await findings(agent)) == fails
            assert (list(directory.iterdir()) == [first]) == fails
        await back_up(agent, Path((await status_of(agent))["Last"]["File"]))
