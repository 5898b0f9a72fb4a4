"""What an agent tells systemd."""

import asyncio
import os
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from registry.agent.process.systemd import Systemd
from registry.testing.ports import free_ports
from registry.testing.process import AgentProcess, wait_until
from support.platforms.linux import needs_linux
from support.timing.waiting import until


@pytest.fixture
def manager() -> Iterator[socket.socket]:
    """The socket of systemd, with a free abstract name."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind("")
        sock.settimeout(60)
        yield sock


@needs_linux("the socket of systemd")
def test_the_life_of_an_agent_whose_servers_are_away(
    tmp_path: Path, manager: socket.socket
) -> None:
    def next_state() -> dict[str, str]:
        messages = (manager.recv(4096).decode() for _ in range(200))
        state = next(message for message in messages if message != "WATCHDOG=1")
        return dict(line.split("=", 1) for line in state.splitlines())

    seen = tmp_path / "environment"
    check = {"name": "env", "args": ["sh", "-c", 'env > "$0.new"; mv "$0.new" "$0"', str(seen)]}
    name = manager.getsockname()[1:].decode()
    agent = AgentProcess(
        tmp_path,
        prefix=["env", f"NOTIFY_SOCKET=@{name}", "WATCHDOG_USEC=900000"],
        arguments=[f"-retry-join=127.0.0.1:{free_ports(1)[0]}", "-enable-local-script-checks"],
        config={"check": {**check, "interval": "1s"}},
    ).start(wait=False)
    assert agent.process is not None
    try:
        assert next_state() == {"READY": "1", "STATUS": "Running"}
        assert agent.client.get("/v1/agent/members").json()
        assert manager.recv(4096) == b"WATCHDOG=1"
        for content, has_failed in (("{", True), ("{}", False)):
            agent.write_config("edited.json", content)
            before_us = time.monotonic_ns() // 1000
            agent.process.send_signal(signal.SIGHUP)
            reloading = next_state()
            assert reloading["RELOADING"] == "1"
            assert before_us <= int(reloading["MONOTONIC_USEC"]) <= time.monotonic_ns() // 1000
            ready = next_state()
            assert (ready["READY"], "failed" in ready["STATUS"]) == ("1", has_failed)
        wait_until(seen.exists, "the check has run")
        assert "NOTIFY_SOCKET" not in seen.read_text()
        assert "WATCHDOG_USEC" not in seen.read_text()
        agent.process.terminate()
        assert next_state()["STOPPING"] == "1"
    finally:
        agent.kill()


@needs_linux("the socket of systemd")
async def test_states_wait_for_a_busy_systemd_and_keep_their_order(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(path := str(tmp_path / "n"))
        manager.setblocking(False)
        with suppress(BlockingIOError):
            for _ in range(100_000):
                with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as other:
                    other.sendto(b"other", socket.MSG_DONTWAIT, path)
        systemd = Systemd.take_from(
            {"NOTIFY_SOCKET": path, "WATCHDOG_USEC": "1", "WATCHDOG_PID": str(os.getppid())}
        )
        with systemd.reloading():  # over HTTP, before the start is complete
            pass
        systemd.ready()
        with systemd.reloading():
            systemd.stopping()
        states: list[bytes] = []
        async with asyncio.timeout(30), asyncio.TaskGroup() as group:
            running = group.create_task(systemd.run())
            await asyncio.sleep(0)  # it finds the socket full
            while len(states) < 3:
                message = await asyncio.get_running_loop().sock_recv(manager, 4096)
                states += [] if message == b"other" else message.split()[:1]
            running.cancel()
        assert states == [b"READY=1", b"RELOADING=1", b"STOPPING=1"]
        with pytest.raises(BlockingIOError):
            manager.recv(4096)


async def test_a_missing_socket_is_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    systemd = Systemd(str(tmp_path / "missing"))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(systemd.run())
        systemd.ready()
        await until(lambda: "cannot notify systemd" in caplog.text)
        running.cancel()
