"""State that the parts of the shell share: the cores, and the tasks that run beside the loop."""

import asyncio
import logging
import random
import time
from collections.abc import Coroutine
from typing import Any

from msgspec.structs import replace

from registry.errors import LocalProtocolError, Unavailable
from registry.membership.addresses import Address
from registry.membership.pool_core import PoolCore
from registry.membership.serf.context import SerfContext
from registry.membership.serf.core import SerfCore
from registry.membership.serf.snapshot import SnapshotLog, SnapshotState
from registry.membership.settings import PoolSettings
from registry.membership.shell.metrics import PoolMetrics
from registry.membership.swim.core import SwimCore
from registry.membership.swim.crypto import Keyring


class LiveCore:
    """Holds the running `PoolCore` and its background tasks, for all parts of the shell."""

    def __init__(self, settings: PoolSettings) -> None:
        self.settings = settings
        self.log = logging.getLogger(f"registry.membership.{settings.label}")
        self.metrics = PoolMetrics(settings.meter, settings.label)
        self._core: PoolCore | None = None
        #: Wakes the loop. Set it when the core has new input.
        self.wake = asyncio.Event()
        self.left = asyncio.Event()
        #: While true, the pool neither sends nor receives, as in a network partition.
        self.is_silent = False
        #: The task group for streams and file writes. None while the loop is not running.
        self.group: asyncio.TaskGroup | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def begin(self, address: Address, ring: Keyring | None, snapshot: SnapshotLog | None) -> None:
        """Create the SWIM and Serf cores. This agent, at `address`, is the only member so far."""
        settings = self.settings
        now = now_ms()
        # This generator spreads load and selects nodes. It is not used for secrets.
        rng = random.Random(random.SystemRandom().getrandbits(64))
        versions = replace(settings.swim.versions, delegate_current=settings.serf.protocol)
        config = replace(settings.swim, versions=versions)
        former = snapshot.state if snapshot else SnapshotState()
        swim = SwimCore(
            config,
            settings.name,
            address,
            rng=rng,
            keyring=ring,
            former_incarnation=former.incarnation,
        )
        context = SerfContext(settings, address, swim, rng, int(now), ring, snapshot)
        serf = SerfCore(context, former)
        self._core = PoolCore(swim, serf, now)

    @property
    def running(self) -> PoolCore:
        """The core, without updating its clock. Raises `LocalProtocolError` before `begin`."""
        if self._core is None:
            raise LocalProtocolError("the pool was not started")
        return self._core

    def now(self) -> PoolCore:
        """Return the core, ready for a call: update its clock, and wake the pool's loop.

        The loop then sends whatever the call produces.
        """
        core = self.running
        core.at(now_ms())
        self.wake.set()
        return core

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None] | None:
        """Start `work` as a task. If the pool is not running, drop it and return None."""
        if self.group is None:
            work.close()
            return None
        task = self.group.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def end_tasks(self) -> None:
        """Cancel the spawned tasks, and start no more."""
        self.group = None
        for task in self._tasks:
            task.cancel()

    def raise_if_left(self) -> None:
        """Raise `Unavailable` if this member has left the pool."""
        if self.left.is_set():
            raise Unavailable(f"this agent has left the {self.settings.label.upper()} pool")


def now_ms() -> float:
    return time.monotonic() * 1000.0
