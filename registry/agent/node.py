"""`AgentNode`: starts and stops the parts of one agent, which `registry.agent.build` assembles.

`AgentNode.run` runs everything in one task group. A failure of the store, of consensus, of gossip
or of a listener ends the process (R-8). `registry.runtime.supervisor` restarts all other tasks.
"""

import asyncio
import json
import logging
import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TextIO

from registry.agent.build import AgentParts, FrontEnds, Resources, build_role
from registry.agent.facade import AgentFacade
from registry.agent.gossip.join import (
    JoinFailed,
    JoinPlan,
    join_at_start,
    join_plans,
    keep_joining,
    stay_joined,
)
from registry.agent.process.logs import LogTap, write_line
from registry.agent.process.startup import AgentStartup
from registry.agent.process.systemd import Systemd
from registry.agent.protocols import Membership
from registry.agent.reloader import Reloader
from registry.agent.roles.base import AgentRole
from registry.agent.telemetry.metric_tasks import add_collectors, count_hook_events
from registry.calls.syncs import OWN_CHECKS_WAIT_S
from registry.errors import RegistryError
from registry.membership.agent_tags import PROOF_TAG, proof_tag
from registry.runtime.supervisor import Supervisor, Work, supervise
from registry.runtime.tasks import is_set_within, main_cause, task_group
from registry.values.telemetry.publisher import Publisher
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")

#: Time limit for a graceful leave, in seconds.
LEAVE_S_MAX = 30.0


class AgentNode:
    """One agent, from its configuration to its end."""

    def __init__(
        self,
        startup: AgentStartup,
        front_ends: FrontEnds,
        tap: LogTap,
        systemd: Systemd | None = None,
    ) -> None:
        """Read or create the id of this node; a server opens its store for this.

        `run` closes the store. Raises `ConfigError` and `StorageError`.
        """
        self.resources = Resources(startup)
        self.config, self.node_id = self.resources.config, self.resources.node_id
        self._front_ends = front_ends
        self._tap = tap
        self._systemd = systemd or Systemd()
        self._stopping = asyncio.Event()
        self._leaving = self._is_restart = False
        self._left = asyncio.Event()
        self.reload_wanted = asyncio.Event()
        self._failing = asyncio.Event()
        self._diagnose: Callable[[Exception], Exception] = lambda cause: cause
        #: The failure that stops the agent, if any.
        self.failure: Exception | None = None
        #: Publishes the fatal error at once, before anything is closed.
        self.failed = Publisher[Exception]()
        #: Publishes before closing, after leadership was transferred and the cluster was left.
        self.closing = Publisher[None]()
        #: Publishes once the agent has its data directory and all of its ports.
        self.listening = Publisher[None]()
        #: Set once the agent serves requests.
        self.running = asyncio.Event()

    def stop(self, reason: str, *, leave: bool = False, is_restart: bool = False) -> None:
        """Stop the agent; `run` returns after everything is closed. `leave` also leaves the
        cluster. With `is_restart`, the catalog keeps the node for `restart_grace`."""
        if not self._stopping.is_set():
            logger.info("Gracefully shutting down agent: reason=%s", reason)
            self._systemd.stopping()
            self._leaving = leave
            self._is_restart = is_restart
            self._stopping.set()

    def stop_for_restart(self) -> None:
        """Announce a restart and stop, as on SIGUSR2.

        A server stays a Raft voter. A client agent leaves the gossip pool as on SIGTERM, so that it
        can return at another address, and its node is removed if it does not return.
        """
        leave = self.config.leave_on_terminate and not self.config.server
        self.stop("restart", leave=leave, is_restart=True)

    def dump_metrics(self, out: TextIO) -> None:
        """Write the metrics of the last interval as JSON (on SIGUSR1)."""
        write_line(out, json.dumps(self.resources.metrics.summary(), indent=2))

    async def run(self) -> None:
        """Run until `stop`. Raises `ConfigError` or `StorageError` if the agent fails."""
        count_hook_events(self.resources.plugins.events, self.resources.metrics)
        await self.resources.check_recovery()
        role = self._role()
        self._diagnose = role.diagnose
        with Supervisor(partial(self._fatal_error, role)).as_current():
            await self._run(role)

    async def _run(self, role: AgentRole) -> None:
        try:
            async with task_group() as group:
                tasks = [
                    group.create_task(supervise(self._systemd.run)),
                    group.create_task(self._run_vital(role.run)),
                    group.create_task(self._end_on_failure()),
                ]
                async with self._agent(role) as reloader:
                    reload = partial(reloader.run, self.reload_wanted)
                    reloading = group.create_task(
                        supervise(reload, lambda _: self.reload_wanted.set())
                    )
                    self.running.set()
                    self._systemd.ready()
                    await self._stopping.wait()
                    reloading.cancel()
                for task in tasks:
                    task.cancel()
        except Exception as cause:
            if self.failure is None and (found := role.diagnose(cause)) is not cause:
                self._fail(found)  # the real cause is a damaged row, read outside the server's task
            raise
        finally:
            # This cancels what still runs in a plugin, so no task of the role may be awaiting it.
            self.resources.plugins.close()
            role.close()

    async def _run_vital(self, work: Work) -> None:
        """Run a part whose failure ends the agent."""
        try:
            await work()
        except Exception as cause:
            self._fail(cause)
            raise

    async def _fatal_error(self, role: AgentRole, error: Exception) -> Exception | None:
        """Return the error that ends the agent after a supervised task has raised `error`."""
        if isinstance(error, JoinFailed):
            return error  # the operator has asked for this with `retry_max`
        if (damage := await role.store_error(error)) is not None:
            self._fail(damage)
        return damage

    def _fail(self, cause: Exception) -> None:
        """Record the failure and stop the agent, without waiting for the failed part to end."""
        if self.failure is None:
            self.failure = cause = self._diagnose(main_cause(cause))
            foreign = None if isinstance(cause, RegistryError) else cause
            logger.error("the agent cannot continue and is exiting: %s", cause, exc_info=foreign)
            self.failed.publish(cause)
            self._failing.set()

    async def _end_on_failure(self) -> None:
        await self._failing.wait()
        assert self.failure is not None
        raise self.failure

    def _role(self) -> AgentRole:
        return build_role(
            self.resources, self._front_ends.show_record, self._fail, lambda: self._facade
        )

    @asynccontextmanager
    async def _agent(self, role: AgentRole) -> AsyncIterator[Reloader]:
        """Run all parts of the agent except `role`, until the `with` block ends."""
        resources = self.resources
        pools = role.pools
        loaded = self.resources.startup.loaded
        parts = AgentParts(
            resources,
            role,
            self._front_ends,
            tap=self._tap,
            systemd=self._systemd,
            leave=self._leave,
            stop_for_successor=lambda: self.stop("request", is_restart=True),
        )
        self._facade: AgentFacade = parts.facade  # must be set before the role's task begins
        await parts.local.start(loaded.services, loaded.checks, loaded.files.placeholder_checks)
        await parts.reloader.start()
        await parts.start_views()
        await pools.start()
        add_collectors(self.config, pools, resources.metrics)
        pools.announce(PROOF_TAG, proof_tag(parts.proof.secret))
        parts.sync.begin()
        role.pools_started()
        try:
            await role.wait_until_admitted()
            async with asyncio.TaskGroup() as group:
                # Start gossip and the other core tasks before the front ends. Once HTTP answers, a
                # client may tell another agent to join this one, so gossip must be running.
                tasks = [group.create_task(self._run_vital(work)) for work in parts.core_tasks()]
                warning = group.create_task(supervise(parts.expiries.run))
                plans = join_plans(self.config, resources.plugins.discovery_providers)
                look = group.create_task(supervise(partial(role.look_for_cluster, plans[0])))
                await is_set_within(resources.has_caught_up, OWN_CHECKS_WAIT_S)
                watches = await parts.watches.prepare(loaded.watches)
                for front_end in parts.front_ends:
                    await front_end.start()
                self.listening.publish(None)
                tasks += [
                    group.create_task(self._run_vital(work)) for work in parts.serving_tasks()
                ]
                parts.watches.replace(watches)
                lan, wan = await self._join_at_start(pools, plans)
                joins = (
                    group.create_task(
                        supervise(partial(stay_joined, pools, lan, pools.missing_servers))
                    ),
                    group.create_task(supervise(partial(keep_joining, pools, wan))),
                )
                # Plugins use the HTTP API, so they start after it and stop before it.
                await parts.lifecycle.start()
                try:
                    yield parts.reloader
                finally:
                    await parts.lifecycle.stop()
                for task in (*joins, look, warning):
                    task.cancel()  # a later join or tag change would undo the leave
                await self._stop_gracefully(role, parts)
                self._left.set()
                for front_end in parts.front_ends:
                    await front_end.drain()
                await role.views.stop()
                self.closing.publish(None)
                for task in tasks:
                    task.cancel()
        finally:
            for front_end in parts.front_ends:
                await front_end.stop()
            pools.close()

    async def _stop_gracefully(self, role: AgentRole, parts: AgentParts) -> None:
        """Transfer leadership and, if requested, leave the cluster.

        If this times out, the other members detect the missing agent themselves.
        """
        try:
            async with asyncio.timeout(LEAVE_S_MAX):
                is_kept = await self._announce_restart(role, parts)
                await role.stop(leave=self._leaving)
                if self._leaving:
                    # the node will be removed, so its stored check states must not be trusted
                    if not is_kept:
                        parts.local.expect_restart(0)
                        await parts.sync.stop()
                    await role.pools.leave()
            if self._leaving:
                await role.finish_leave()
        except (RegistryError, TimeoutError) as error:
            why = str(error) or "timed out"
            logger.warning("could not leave gracefully: error=%s", why)

    async def _announce_restart(self, role: AgentRole, parts: AgentParts) -> bool:
        """Ask the servers to keep this node in the catalog for `restart_grace`.

        Returns False without asking if this stop is no restart, or no grace period applies.
        """
        grace_s = math.ceil(self.config.restart_grace_ns / SECOND)
        if not self._is_restart or grace_s <= 0 or self.resources.data_dir is None:
            return False
        parts.local.expect_restart(grace_s)
        if not await role.pools.announce_restart(grace_s):
            await role.remember_servers(grace_s)
        return True

    async def _join_at_start(
        self, membership: Membership, plans: Sequence[JoinPlan]
    ) -> Sequence[JoinPlan]:
        """Join the agents of `start_join`, and return the plans for later retries.

        A stop signal ends the wait.
        """
        async with asyncio.TaskGroup() as group:
            stopping = group.create_task(self._stopping.wait())
            joining = [group.create_task(join_at_start(membership, plan)) for plan in plans]
            joined = group.create_task(asyncio.wait(joining))
            await asyncio.wait((stopping, joined), return_when=asyncio.FIRST_COMPLETED)
            for task in (stopping, joined, *joining):
                task.cancel()
        return plans if self._stopping.is_set() else [task.result() for task in joining]

    async def _leave(self, is_restart: bool) -> None:
        """Leave the cluster or announce a restart, and wait until the other members were told."""
        if is_restart:
            self.stop_for_restart()
        else:
            self.stop("leave", leave=True)
        await self._left.wait()
