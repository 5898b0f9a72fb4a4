"""Each fault is a generator: it begins the fault, proves the effect, yields, and ends the fault."""

from __future__ import annotations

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

from registry.client import AgentUnreachable
from registry.testing.agent_cluster import rpc_address
from registry.testing.process import AgentProcess, wait_until
from support.network.frame_relay import Link
from support.network.netns import NamespaceNetwork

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
    """Three servers and a client agent, not yet started, and the faults that can hit them."""

    def __init__(self, network: NamespaceNetwork, root: Path, rng: random.Random) -> None:
        self._network = network
        self._rng = rng
        self.by_name: dict[str, Callable[[AgentProcess], Iterator[None]]] = {
            "kill -9": self._kill,
            "SIGSTOP": self._pause,
            "partition": self._partition,
            "one-way partition": self._one_way,
            "bridge": self._bridge,
            "loss": self._loss,
            "delay": self._delay,
            "moved address": self._move,
            "no descriptors": self._no_descriptors,
        }
        self.skipped = ""
        prefix = ("env", f"LD_PRELOAD={self._add_preloaded_faults(root)}", *_ENVIRONMENT)
        network.hosts = [
            replace(host, prefix=(*host.prefix, *prefix, f"FAULT_DATA={root}/server{number}/data"))
            for number, host in enumerate(network.hosts, 1)
        ]
        self.cluster = network.cluster(root, clients=1)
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
        self.by_name |= {name: partial(self._disk, name) for name in DISK_FAULTS}
        if faketime := next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None):
            self.by_name["clock jump"] = self._clock_jump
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

    def _partition(self, victim: AgentProcess) -> Iterator[None]:
        return self._dropping(self._network.isolate(victim.address).dropped)

    def _one_way(self, victim: AgentProcess) -> Iterator[None]:
        is_mute = self._rng.random() < 0.5
        for other in set(self._network.addresses) - {victim.address}:
            sender, receiver = (victim.address, other) if is_mute else (other, victim.address)
            self._network.cut(sender, [receiver])
        return self._dropping(self._network.counts().dropped)

    def _bridge(self, victim: AgentProcess) -> Iterator[None]:
        """Separate the leader from one follower. The third server reaches both."""
        leader = self.cluster.leader()
        other = self.cluster.followers()[0] if victim is leader else leader
        return self._dropping(self._network.partition([victim.address], [other.address]).dropped)

    def _loss(self, _: AgentProcess) -> Iterator[None]:
        return self._dropping(self._network.impair(Link(loss=0.2)).dropped)

    def _dropping(self, before: int) -> Iterator[None]:
        wait_until(lambda: self._network.counts().dropped > before, "a dropped frame")
        yield
        self._network.heal()

    def _delay(self, victim: AgentProcess) -> Iterator[None]:
        self._network.impair(Link(delay_ms=100, jitter_ms=40))
        began_s = time.monotonic()
        victim.client.put("/v1/kv/delayed", accept=(200, 500))
        assert time.monotonic() - began_s >= 0.12, "a write was faster than a round trip"
        yield
        self._network.heal()

    def _move(self, victim: AgentProcess) -> Iterator[None]:
        victim.kill()
        client = victim.client  # the unix socket does not move
        victim.move(self._network.move(victim.address), victim.ports)
        victim.client = client
        victim.start(wait=False)
        yield
        ask = partial(self.cluster.clients[0].client.get, "/v1/status/peers", accept=(200, 500))
        wait_until(lambda: rpc_address(victim) in ask().text, "the new address", seconds=90)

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
