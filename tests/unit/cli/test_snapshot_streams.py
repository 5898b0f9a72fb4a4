"""`snapshot` with pipes, devices and links in place of a file."""

import os
import pty
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from registry.cli.commands.snapshot import verify
from registry.testing.command_line import RunCommand, Stub
from registry.testing.process import AgentProcess


def shell(address: str, script: str) -> subprocess.CompletedProcess[str]:
    define = f'registry() {{ "{sys.executable}" -m registry "$@"; }}'
    return subprocess.run(
        ["bash", "-eo", "pipefail", "-c", f"{define}\n{script}"],
        env={**os.environ, "REGISTRY_HTTP_ADDR": address},
        capture_output=True,
        text=True,
        errors="replace",
        timeout=60,
        check=False,
    )


@pytest.mark.parametrize("redirection", ["- | cat >", "/dev/fd/1 | cat >", "/dev/fd/1 >"])
def test_standard_output_gets_the_snapshot_and_nothing_else(
    agent: AgentProcess, tmp_path: Path, redirection: str
) -> None:
    done = shell(agent.http_address, f"registry snapshot save {redirection} a.snap")
    assert (done.returncode, os.listdir(tmp_path)) == (0, ["a.snap"])
    index = verify(tmp_path / "a.snap")["Index"]
    assert done.stderr == f"Saved and verified snapshot to index {index}\n"
    assert b"Saved" not in (tmp_path / "a.snap").read_bytes()


@pytest.mark.parametrize("verb", ["restore", "inspect", "decode"])
def test_a_snapshot_that_was_compressed_again_is_not_called_damaged(
    agent: AgentProcess, verb: str
) -> None:
    script = f"registry snapshot save - | gzip >a.gz; registry snapshot {verb} a.gz"
    done = shell(agent.http_address, script)
    assert done.returncode == 1
    assert "compressed twice: unpack it once with gunzip" in done.stderr
    assert not shell(agent.http_address, f"gunzip a.gz; registry snapshot {verb} a").returncode


@pytest.mark.parametrize("name", ["-", "/dev/stdin"])
@pytest.mark.parametrize(
    ("verb", "text"),
    [("restore", "Restored snapshot"), ("inspect", "Total"), ("decode", '"Key":"snap/piped"')],
)
def test_a_snapshot_is_read_from_a_pipe(
    registry: RunCommand, agent: AgentProcess, verb: str, text: str, name: str
) -> None:
    agent.client.kv_put("snap/piped", b"")
    registry("snapshot", "save", "a.snap")
    done = shell(agent.http_address, f"cat a.snap | registry snapshot {verb} {name}")
    assert (done.returncode, done.stderr, text in done.stdout) == (0, "", True)


def test_a_named_pipe_is_written_to_and_stays(registry: RunCommand, tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    with ThreadPoolExecutor() as threads, open(os.open(pipe, os.O_RDWR), "wb") as writer:
        reading = threads.submit(pipe.read_bytes)
        done = registry("snapshot", "save", "pipe")
        writer.close()
        (tmp_path / "a.snap").write_bytes(reading.result())
    assert (done.status, pipe.is_fifo()) == (0, True)
    verify(tmp_path / "a.snap")


@pytest.mark.parametrize("exists", [True, False])
def test_a_link_stays_and_its_file_is_replaced(
    registry: RunCommand, tmp_path: Path, exists: bool
) -> None:
    (tmp_path / "latest").symlink_to("a.snap")
    if exists:
        (tmp_path / "a.snap").write_bytes(b"yesterday's")
    assert registry("snapshot", "save", "latest").status == 0
    assert (tmp_path / "latest").is_symlink()
    verify(tmp_path / "a.snap")


@pytest.mark.parametrize(("device", "status"), [("/dev/null", 0), ("/dev/full", 1)])
def test_a_device_is_written_to(
    registry: RunCommand, tmp_path: Path, device: str, status: int
) -> None:
    (tmp_path / "device").symlink_to(device)
    done = registry("snapshot", "save", "device")
    assert (done.status, "Saved" in done.out) == (status, status == 0)
    assert (tmp_path / "device").is_char_device()


def test_a_failed_save_writes_nothing(cli: RunCommand, stub: Stub) -> None:
    stub.answer("GET /v1/snapshot", b"half a file")
    assert cli("snapshot", "save", "-")[:2] == (1, "")


@pytest.mark.parametrize("words", ["save {}", "save - >{}", "restore - <{}", "inspect {}"])
def test_a_terminal_is_refused(agent: AgentProcess, words: str) -> None:
    descriptors = pty.openpty()
    try:
        script = f"registry snapshot {words.format(os.ttyname(descriptors[1]))}"
        done = shell(agent.http_address, script)
    finally:
        for each in descriptors:
            os.close(each)
    assert (done.returncode, "is a terminal" in done.stderr) == (1, True)


@pytest.mark.parametrize("words", [["folder"], ["-append-filename=dc", "-"]])
def test_what_cannot_take_a_snapshot_is_refused(
    registry: RunCommand, tmp_path: Path, words: list[str]
) -> None:
    (tmp_path / "folder").mkdir()
    assert registry("snapshot", "save", *words)[:2] == (1, "")
    assert os.listdir(tmp_path) == ["folder"]
