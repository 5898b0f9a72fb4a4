"""Finds out whether this server is cut off: probes its peers, and checks them in the engine.

The engine is read only while the server does not reach a majority of the voters.
"""

import asyncio
import logging
from contextlib import suppress

from registry.errors import EngineUnavailable
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.membership import voter_ids
from registry.raft.messages import Probe
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.liveness.contacts import (
    ROUNDS_PER_LEASE,
    Contacts,
    Standing,
    reaches_majority,
    standing,
)
from registry.raft.shell.engine.liveness.presence import Presence, Survey, announce
from registry.raft.shell.inbox import Inbox
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.reports import EngineHealth
from registry.runtime.tasks import task_group

logger = logging.getLogger("registry.raft")


class Connectivity:
    """Tracks which servers are reachable, and makes a leader yield to a better connected voter.

    It keeps `parts.can_detect_failures` and `core.dead_voters` up to date.
    """

    def __init__(
        self,
        core: ExternalLogCore,
        parts: ShellParts,
        inbox: Inbox,
        engine: LogConnection,
        health: EngineHealth,
    ) -> None:
        self._core = core
        self._parts = parts
        self._inbox = inbox
        self._engine = engine
        self._health = health
        self._lease_s = parts.seconds(core.engine_lease_ticks)
        self._process = f"{parts.rng.getrandbits(64):016x}"
        self._survey = Survey(engine, self._lease_s)
        self._is_blind = False  # whether the last read of the other servers' `Presence` failed
        self._lacks_majority = asyncio.Event()
        self._was_cut_off = False
        self.contacts = Contacts()

    def own(self) -> Presence:
        core = self._core
        parts = self._parts
        return Presence(
            id=core.id,
            process=self._process,
            name=parts.node.name,
            address=parts.node.address,
            reaches=self.contacts.reaches,
            has_gossip=parts.node.has_gossip(),
            problem=self._health.refusal
            or self._health.error
            or ("" if core.may_lead else "it may not campaign"),
        )

    async def run(self) -> None:
        while True:
            for server in self._core.configuration.servers:
                if server.id != self._core.id:
                    self._probe(server.id)
            self._assess()
            await asyncio.sleep(self._lease_s / ROUNDS_PER_LEASE)
            self.contacts.next_round()

    async def use_engine(self) -> None:
        """Show in the engine that this server is alive, and watch there which others are. Call it
        only while this server may use the log (`ownership.bindings`)."""
        async with task_group() as group:
            group.create_task(announce(self._engine, self._lease_s, self.own))
            await self._watch_engine()

    def receive(self, probe: Probe) -> None:
        core = self._core
        is_for_us = (probe.receiver, probe.cluster_id) == (core.id, core.config.cluster_id)
        if is_for_us and self.contacts.probed(probe.sender, hears_us=probe.hears_receiver):
            self._probe(probe.sender)
            self._assess()

    def _probe(self, peer: str) -> None:
        core = self._core
        probe = Probe(
            sender=core.id,
            receiver=peer,
            term=core.term,
            cluster_id=core.config.cluster_id,
            hears_receiver=self.contacts.hears(peer),
            generation=self._parts.log.engine_notes.highest_generation,
        )
        self._parts.transport.send([probe])

    async def _watch_engine(self) -> None:
        with suppress(EngineUnavailable):  # only a cleanup: the next server start repeats it
            await self._survey.finish()
            await self._survey.delete_dead()
        while True:
            if not self._lacks_majority.is_set():
                self._survey = Survey(self._engine, self._lease_s)
                self._is_blind = False
                await self._lacks_majority.wait()
            try:
                await self._survey.look()
                self._is_blind = False
            except EngineUnavailable:
                self._is_blind = True
            await asyncio.sleep(self._lease_s / ROUNDS_PER_LEASE)

    def _assess(self) -> None:
        own = self.own()
        voters = voter_ids(self._core.configuration)
        contacts = self.contacts
        survey = self._survey
        found = standing(own, voters, survey.alive, is_complete=survey.is_complete)
        is_blind = self._is_blind and found is Standing.UNKNOWN
        contacts.standing = Standing.CUT_OFF if is_blind else found
        _set(self._lacks_majority, to=not reaches_majority(own, voters))
        _set(self._parts.can_detect_failures, to=contacts.can_detect_failures)
        alive = {own.id, *own.reaches, *(each.id for each in survey.alive)}
        self._core.dead_voters = frozenset(voters if survey.is_complete else ()) - alive
        if contacts.must_yield:
            self._inbox.submit(lambda: self._core.resign("cut-off"))
        self._log_change(own, found)

    def _log_change(self, own: Presence, found: Standing) -> None:
        if self._was_cut_off and self.contacts.can_detect_failures:
            self._was_cut_off = False
            logger.info("this server is no longer cut off")
        elif not self._was_cut_off and found in (Standing.CUT_OFF, Standing.OUTRANKED):
            self._was_cut_off = True
            reached = {own.id, *own.reaches}
            logger.warning(
                "this server is cut off from servers that are alive in the log engine, so it marks "
                "no agent as failed and ends no session; check the network: servers=%s",
                ",".join(
                    sorted({e.name or e.id for e in self._survey.alive if e.id not in reached})
                ),
            )


def _set(event: asyncio.Event, *, to: bool) -> None:
    if to:
        event.set()
    else:
        event.clear()
