"""Tells systemd the state of the agent, for `Type=notify`, `Type=notify-reload` and `WatchdogSec`.

The agent is ready as soon as it serves requests. Readiness does not wait for `retry_join` or for a
leader: systemd kills a service that is not ready in time, and that would not bring back its peers.
Source: the manual page sd_notify(3).
"""

import asyncio
import logging
import os
import socket
import time
from collections import deque
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager

from registry.errors import RegistryError

logger = logging.getLogger("registry.agent")

#: Most messages that are queued while systemd is not reading. The oldest are dropped.
UNSENT_MAX = 16

#: Pings per `WatchdogSec`. systemd recommends 2; with 3, one late ping does not get us killed.
PINGS_PER_TIMEOUT = 3


class Systemd:
    """Sends notifications to systemd's socket `address`, if it is set. Needs `run` in a task."""

    def __init__(self, address: str = "", watchdog_s: float = 0.0) -> None:
        self._address = "\0" + address[1:] if address.startswith("@") else address
        self._watchdog_s = watchdog_s
        self._unsent: deque[str] = deque(maxlen=UNSENT_MAX)
        self._has_unsent = asyncio.Event()
        self._is_ready = self._is_stopping = self._has_warned = False

    @classmethod
    def take_from(cls, environment: MutableMapping[str, str]) -> Systemd:
        """Read the variables of systemd and remove them, so that no child process inherits them."""
        address = environment.pop("NOTIFY_SOCKET", "")
        timeout_us = environment.pop("WATCHDOG_USEC", "")
        is_watched = environment.pop("WATCHDOG_PID", "") in ("", str(os.getpid()))
        return cls(address, int(timeout_us) / 1e6 if is_watched and timeout_us.isdecimal() else 0.0)

    def ready(self, status: str = "Running") -> None:
        self._is_ready = True
        self._notify("READY=1", f"STATUS={status}")

    def stopping(self) -> None:
        self._notify("STOPPING=1", "STATUS=Stopping")
        self._is_stopping = True

    @contextmanager
    def reloading(self) -> Iterator[None]:
        """Report a reload. The agent is ready again afterwards, also if the reload has failed."""
        if not self._is_ready:
            yield
            return
        now_us = time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
        self._notify("RELOADING=1", f"MONOTONIC_USEC={now_us}", "STATUS=Reloading")
        status = "Running"
        try:
            yield
        except RegistryError:
            status = "Running; the last reload failed, see the log"
            raise
        finally:
            self.ready(status)

    def _notify(self, *lines: str) -> None:
        if self._address and not self._is_stopping:
            self._unsent.append("\n".join(lines))
            self._has_unsent.set()

    async def run(self) -> None:
        """Send the notifications in order, and ping the watchdog, until cancelled."""
        async with asyncio.TaskGroup() as group:
            if self._address and self._watchdog_s:
                group.create_task(self._ping())
            while True:
                await self._has_unsent.wait()
                self._has_unsent.clear()
                while self._unsent:
                    await self._send(self._unsent.popleft())

    async def _ping(self) -> None:
        """Ping from the event loop, not a thread, so that systemd notices a hanging loop."""
        while True:
            await self._send("WATCHDOG=1")
            await asyncio.sleep(self._watchdog_s / PINGS_PER_TIMEOUT)

    async def _send(self, message: str) -> None:
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
                sock.setblocking(False)
                sock.connect(self._address)
                await asyncio.get_running_loop().sock_sendall(sock, message.encode())
        except OSError as error:
            if not self._has_warned:
                logger.warning("cannot notify systemd on NOTIFY_SOCKET: error=%s", error)
            self._has_warned = True
