"""Moves a running cluster to another log engine, or back to Raft.

The leader checks the servers, creates the new log, lets each server read it, and appends the
*seal*, the entry that ends the old log. A refusal before the seal changes nothing in the cluster.
`registry/raft/external_log/DESIGN.md` explains the seal.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from registry.calls.base import Call
from registry.calls.log_engines import MigrateCall, MigrationReport, MovedCall, SealCall
from registry.errors import (
    PermissionDenied,
    RegistryError,
    Rejected,
    TimedOut,
    Unavailable,
)
from registry.raft.membership import ChangePending, Seal
from registry.raft.messages import LogGeneration
from registry.server.cluster.peer_verifier import is_responding
from registry.server.consensus import ClusterConsensus
from registry.server.peers.members import Members
from registry.server.peers.peers import Peers

logger = logging.getLogger("registry.server")

#: Most log entries that a server may lag behind when a migration starts. It can catch up on them in
#: a fraction of a second.
TRAILING_ENTRIES_MAX = 2000

#: How long a server waits for a leader after the migration.
MOVE_LIMIT_S = 5.0

#: How long a migration waits for the leader to store the first snapshot in the new engine.
SNAPSHOT_LIMIT_S = 15.0

#: Time limit for another server's answer. It is longer than the limit of a call to the engine, so
#: that the server can still report an engine timeout.
_ANSWER_LIMIT_S = 8.0


class Migrations:
    """One server's part in migrations, as the leader or as a follower."""

    def __init__(
        self,
        consensus: ClusterConsensus,
        members: Members,
        peers: Peers,
        next_leader_change: Callable[[], Awaitable[None]],
    ) -> None:
        self._driver = consensus
        self._members = members
        self._peers = peers
        self._next_leader_change = next_leader_change
        self._target = ""  # the target engine, while this server leads a migration
        self._seal: Seal | None = None

    async def answer(self, call: MigrateCall | SealCall | MovedCall) -> MigrationReport | None:
        if isinstance(call, MigrateCall):
            return await self._migrate(call.to)
        if isinstance(call, SealCall):
            await self._validate_seal(call)
        else:
            await self._wait_for_leader(call.log_generation)
        return None

    # -- the leader --------------------------------------------------------------------------

    async def _migrate(self, to: str) -> MigrationReport:
        """Run a migration. A temporary obstacle raises `ChangePending`, which is retried."""
        await self._driver.read_barrier(consistent=True)
        if self._target:
            kind = ChangePending if to == self._target else Rejected
            raise kind(f"a migration to {self._target} is in progress")
        engine = "" if to == "raft" else to
        former = self._driver.configuration.log_generation
        if engine != former.engine:
            self._target = to or "raft"
            try:
                await self._append_seal(engine)
            finally:
                self._target = ""
                self._seal = None
        log_generation = self._driver.configuration.log_generation
        await self._wait_for_leader(log_generation)
        behind = (
            await self._errors_of_others(MovedCall(log_generation)) if log_generation.number else {}
        )
        if log_generation.engine:
            await self._wait_for_snapshot(log_generation)
        return MigrationReport(former, log_generation, sorted(behind))

    async def _append_seal(self, engine: str) -> None:
        refused = f"cannot migrate to {self._target}"
        if reasons := self._unready_servers():
            raise ChangePending(f"{refused}: {_listed(reasons)}")
        if not self._driver.is_configuration_committed:
            raise ChangePending(f"{refused}: a membership change is not committed yet")
        try:
            seal = self._seal = await self._driver.prepare_seal(engine)
        except Unavailable as error:
            reasons = {self._name(self._driver.server_id): _reason(error)}
            raise Rejected(f"{refused}: {_listed(reasons)}") from error
        if reasons := await self._errors_of_others(SealCall(seal)):
            raise Rejected(f"{refused}: {_listed(reasons)}")
        logger.info(
            "migrating: to=%s log=%s former_log=%s",
            self._target,
            seal.name or "none",
            self._driver.configuration.log_generation.name or "none",
        )
        await self._driver.change_configuration(seal)  # refused if the servers have changed

    async def _wait_for_snapshot(self, log_generation: LogGeneration) -> None:
        try:
            async with asyncio.timeout(SNAPSHOT_LIMIT_S):
                await self._driver.wait_for_snapshot(log_generation)
        except TimeoutError:
            raise TimedOut(
                f"the log continues on {log_generation.engine}, but the leader has not stored "
                "the state there yet; keep the servers' data, read the leader's log, and "
                "repeat the command"
            ) from None

    def _unready_servers(self) -> dict[str, str]:
        reasons = {}
        for server_id, follower in self._driver.followers().items():
            if not is_responding(follower):
                reasons[self._name(server_id)] = "it does not respond, so start or remove it"
            elif (trailing := self._driver.commit_index - follower.match) > TRAILING_ENTRIES_MAX:
                reasons[self._name(server_id)] = f"it is {trailing} entries behind"
        return reasons

    async def _errors_of_others(self, call: Call[None]) -> dict[str, str]:
        """Ask all other servers. Returns the reasons of the failures, by the server's name."""
        driver = self._driver
        others = [each.id for each in driver.configuration.servers if each.id != driver.server_id]
        answers = await self._peers.ask_each(others, call, limit_s=_ANSWER_LIMIT_S)
        return {self._name(each): _reason(error) for each, error in answers.items() if error}

    def _name(self, server_id: str) -> str:
        return self._members.server_names().get(server_id, server_id)

    # -- each server -------------------------------------------------------------------------

    async def _validate_seal(self, call: SealCall) -> None:
        """Check that this server can read the log that a migration leads to.

        The call carries no token, so the leader must confirm the migration first. Otherwise any
        caller could make this server connect to an engine, and read the error.
        """
        if call.seal == self._seal:
            return
        if call.only_confirm or not await self._is_confirmed(call.seal):
            raise PermissionDenied("its leader has not confirmed this migration")
        await self._driver.validate_seal(call.seal)

    async def _is_confirmed(self, seal: Seal) -> bool:
        if not (leader := self._driver.leader_id):
            return False
        question = SealCall(seal, only_confirm=True)
        try:
            await self._peers.ask(leader, question, limit_s=_ANSWER_LIMIT_S)
        except RegistryError:
            return False
        return True

    async def _wait_for_leader(self, log_generation: LogGeneration) -> None:
        driver = self._driver
        try:
            async with asyncio.timeout(MOVE_LIMIT_S):
                while driver.term < log_generation.first_term or not driver.leader_id:
                    await self._next_leader_change()
        except TimeoutError:
            raise TimedOut(
                f"the log continues on {log_generation.engine or 'raft'}, but has no leader "
                "there yet; see: registry operator raft list-peers"
            ) from None


def _reason(error: RegistryError) -> str:
    return getattr(error, "reason", str(error))


def _listed(reasons: dict[str, str]) -> str:
    return "; ".join(f"server {name}: {reason}" for name, reason in sorted(reasons.items()))
