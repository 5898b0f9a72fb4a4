"""Each fault is a generator: it begins the fault, proves the effect, yields, and ends the fault.

A fault of the network can overlap with faults of processes, if each of these has its own victim.
Only the disk faults must begin in a working cluster: their proof needs a write to the disk.
"""

import random
import resource
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path

from msgspec import structs

from registry.client import AgentUnreachable
from registry.testing.process import AgentProcess, wait_until
from support.network.frame_relay import Link
from support.network.netns import NamespaceNetwork

Fault = Callable[[AgentProcess], Iterator[None]]

SERVERS = 5
CLIENTS = 2

#: Each direction of each link, while it has no fault.
HEALTHY = Link(delay_ms=10, jitter_ms=2)

#: With the cause that the server must log when it exits; "" if it must survive.
DISK_FAULTS = {
    "disk full": "No space left on device",
    "read-only disk": "Read-only file system",
    "failing fsync": "Input/output error",
    "slow fsync": "",
}

#: Agents run in their own directories, so each has its own control files.
_ENVIRONMENT = (
    "FAULT_LINK=fault",
    "FAULT_HIT=hit",
    "FAKETIME_TIMESTAMP_FILE=clock",
    "FAKETIME_CACHE_DURATION=1",
    "FAKETIME_DONT_FAKE_MONOTONIC=1",
    "FAKETIME_FORCE_MONOTONIC_FIX=0",
    "NO_FAKE_STAT=1",
)


class RealFaults:
    """Five servers and two client agents, not yet started, and the faults that can hit them."""

    def __init__(self, network: NamespaceNetwork, root: Path, rng: random.Random) -> None:
        self._network = network
        self._rng = rng
        self.of_network: dict[str, Fault] = {
            "isolation": self._isolate,
            "partition": self._partition,
            "one-way partition": self._one_way,
            "bridge": self._bridge,
            "loss": self._loss,
            "delay": self._delay,
        }
        self.of_process: dict[str, Fault] = {
            "kill -9": self._kill,
            "SIGSTOP": self._pause,
            "moved address": self._move,
            "no descriptors": self._no_descriptors,
        }
        self._assert_delay(HEALTHY)
        self.skipped = ""
        prefix = ("env", f"LD_PRELOAD={self._add_preloaded_faults(root)}", *_ENVIRONMENT)
        network.hosts = [
            replace(host, prefix=(*host.prefix, *prefix, f"FAULT_DATA={root}/server{number}/data"))
            for number, host in enumerate(network.hosts, 1)
        ]
        self.cluster = network.cluster(root, clients=CLIENTS)
        for agent in self.cluster.agents:
            (agent.root / "clock").write_text("+0")

    def _add_preloaded_faults(self, root: Path) -> str:
        """Add the faults that need a library, and return the value of LD_PRELOAD."""
        if not shutil.which("cc"):
            self.skipped = "disk faults and clock jumps: no C compiler"
            return ""
        library = root / "disk.so"
        source = Path(__file__).with_name("disk.c")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
        self.of_process |= {name: partial(self._disk, name) for name in DISK_FAULTS}
        if faketime := next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None):
            self.of_process["clock jump"] = self._clock_jump
            return f"{library}:{faketime}"
        self.skipped = "clock jumps: no libfaketime"
        return str(library)

    def _kill(self, victim: AgentProcess) -> Iterator[None]:
        victim.kill()
        assert not _answers(victim)
        yield
        victim.start(wait=False)

    def _pause(self, victim: AgentProcess) -> Iterator[None]:
        assert victim.process is not None
        victim.process.send_signal(signal.SIGSTOP)
        assert not _answers(victim)
        yield
        victim.process.send_signal(signal.SIGCONT)

    def _isolate(self, victim: AgentProcess) -> Iterator[None]:
        return self._dropping(self._network.isolate(victim.address).dropped)

    def _partition(self, victim: AgentProcess) -> Iterator[None]:
        """Cut off the victim, another server and a client agent."""
        near, far, middle = self._sides(victim)
        return self._dropping(self._network.partition(near, [*far, middle]).dropped)

    def _one_way(self, victim: AgentProcess) -> Iterator[None]:
        is_mute = self._rng.random() < 0.5
        for other in set(self._network.addresses) - {victim.address}:
            sender, receiver = (victim.address, other) if is_mute else (other, victim.address)
            self._network.cut(sender, [receiver])
        return self._dropping(self._network.counts().dropped)

    def _bridge(self, victim: AgentProcess) -> Iterator[None]:
        """Separate two servers from two others. The fifth server reaches all."""
        near, far, _ = self._sides(victim)
        return self._dropping(self._network.partition(near, far).dropped)

    def _sides(self, victim: AgentProcess) -> tuple[list[str], list[str], str]:
        """Return the addresses of the victim's side, of the other side, and of the fifth server."""
        others = [each.address for each in self.cluster.servers if each is not victim]
        partner, middle, *far = self._rng.sample(others, len(others))
        one, other = self._rng.sample(self.cluster.clients, CLIENTS)
        return [victim.address, partner, one.address], [*far, other.address], middle

    def _loss(self, _: AgentProcess) -> Iterator[None]:
        return self._dropping(self._network.impair(structs.replace(HEALTHY, loss=0.2)).dropped)

    def _dropping(self, before: int) -> Iterator[None]:
        wait_until(lambda: self._network.counts().dropped > before, "a dropped frame")
        yield
        self._network.heal()

    def _delay(self, _: AgentProcess) -> Iterator[None]:
        slow = Link(delay_ms=100, jitter_ms=40)
        self._network.impair(slow)
        self._assert_delay(slow)
        yield
        self._network.heal()

    def _assert_delay(self, link: Link) -> None:
        took_ms = 1000 * self._network.round_trip_s(*self._network.addresses[:2])
        assert took_ms >= 2 * (link.delay_ms - link.jitter_ms), f"{took_ms} ms with {link}"

    def _move(self, victim: AgentProcess) -> Iterator[None]:
        victim.kill()
        client = victim.client  # the unix socket does not move
        victim.move(self._network.move(victim.address), victim.ports)
        victim.client = client
        victim.start(wait=False)
        yield

    def _no_descriptors(self, victim: AgentProcess) -> Iterator[None]:
        assert victim.process is not None
        pid = victim.process.pid
        kind = resource.RLIMIT_NOFILE
        limits = resource.prlimit(pid, kind)
        resource.prlimit(pid, kind, (3, limits[1]))
        assert not _answers(victim)
        yield
        with suppress(ProcessLookupError):
            resource.prlimit(pid, kind, limits)
        if not victim.is_running:  # the storage needed a new file
            assert "Too many open files" in victim.log_tail(), victim.log_tail()
            victim.start(wait=False)

    def _disk(self, name: str, victim: AgentProcess) -> Iterator[None]:
        fault = victim.root / "fault"
        hit = victim.root / "hit"
        shutil.rmtree(hit, ignore_errors=True)
        fault.symlink_to(name)
        wait_until(hit.exists, "an impaired system call")
        yield
        if cause := DISK_FAULTS[name]:
            wait_until(lambda: not victim.is_running, "the exit of the server")
            assert cause in victim.log_tail(), victim.log_tail()
        fault.unlink()
        if cause:
            victim.start(wait=False)

    def _clock_jump(self, victim: AgentProcess) -> Iterator[None]:
        _set_clock(victim, self._rng.choice((-86_400, -600, 600, 86_400)))
        yield
        _set_clock(victim, 0)


def _set_clock(agent: AgentProcess, offset_s: int) -> None:
    def has_jumped() -> bool:
        date = parsedate_to_datetime(agent.client.get("/v1/status/leader").headers["date"])
        return abs(date.timestamp() - time.time() - offset_s) < 60

    (new := agent.root / "clock.new").write_text(f"{offset_s:+}")
    new.replace(agent.root / "clock")
    wait_until(has_jumped, f"a Date header that is off by {offset_s} s", seconds=15)


def _answers(agent: AgentProcess) -> bool:
    try:
        agent.client.get("/v1/status/leader", timeout=0.5)
    except AgentUnreachable:
        return False
    return True
