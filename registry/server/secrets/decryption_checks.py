"""Asks servers whether they can decrypt the stored secrets, as before a promotion or a restore."""

import logging
from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from registry.calls.base import CallHandlers
from registry.errors import RegistryError
from registry.raft.membership import voter_ids
from registry.runtime.log_limiter import LogLimiter
from registry.server.consensus import ClusterConsensus
from registry.server.host import ReplicatedState
from registry.server.peers.peers import Peers
from registry.server.secrets.calls import (
    DRY_RUN_S,
    KeyReport,
    KeyReportCall,
    NeededKey,
    ServerKeys,
    TryKeysCall,
)
from registry.server.secrets.census import StateCensus
from registry.server.secrets.keeper import SecretKeeper
from registry.state.base import ReadOptions

logger = logging.getLogger("registry.server.secrets")

_NO_ACL = "secrets need access control; set acl.enabled and secrets.key_file"


class DecryptionChecks(msgspec.Struct, frozen=True, kw_only=True):
    """Finds out whether this server and the others can decrypt the stored secrets."""

    consensus: ClusterConsensus
    state: ReplicatedState
    peers: Peers
    token: str
    census: StateCensus
    keeper: SecretKeeper | None  # None if this server keeps no secrets
    _log: LogLimiter = msgspec.field(default_factory=lambda: LogLimiter(lines_max=8))

    def handlers(self) -> CallHandlers:
        return {KeyReportCall: self._report, TryKeysCall: self._try_keys}

    async def may_vote(self, server_id: str) -> bool:
        """Whether a learner can decrypt every secret that some voter can. If not, logs why.

        A key that all voters have lost must not keep the cluster from replacing its servers.
        """
        if not (needed := await self.census.needed()):
            return True
        (found,) = await self._ask([server_id], TryKeysCall(needed))
        if lacked := [key for key in needed if key.fingerprint in found.missing]:
            answers = await self._ask(self._voter_ids(), TryKeysCall(lacked))
            voters = [each for each in answers if not each.error]
            held = [key for key in lacked if any(key.fingerprint not in v.missing for v in voters)]
            (found,) = await self._ask([server_id], TryKeysCall(held, decides_vote=True))
        if not (found.error or found.missing):
            return True
        self._log_no_vote(server_id, found)
        return False

    def _log_no_vote(self, server_id: str, found: ServerKeys) -> None:
        if self._log.allows((server_id, bool(found.missing))):
            logger.log(
                logging.ERROR if found.missing else logging.WARNING,
                "a server gets no vote until it shows that it can decrypt the secrets: "
                "server=%s error=%s",
                self.consensus.name_of(server_id),
                found.error or "; ".join(found.missing.values()),
            )

    async def _report(self, call: KeyReportCall) -> KeyReport:
        await self.state.read_barrier(ReadOptions())
        needed = call.of_snapshot
        if needed is None:
            needed = await self.census.needed(recount=True)
        return KeyReport(needed, await self.ask_all(needed, DRY_RUN_S))

    async def ask_all(self, needed: list[NeededKey], limit_s: float) -> list[ServerKeys]:
        server_ids = [each.id for each in self.consensus.configuration.servers]
        return await self._ask(server_ids, TryKeysCall(needed), limit_s)

    def _voter_ids(self) -> tuple[str, ...]:
        return voter_ids(self.consensus.configuration)

    async def _ask(
        self, server_ids: Iterable[str], call: TryKeysCall, limit_s: float = DRY_RUN_S
    ) -> list[ServerKeys]:
        answers = await self.peers.ask_each(
            server_ids, call, limit_s=limit_s, token=self.token, here=self._try_keys
        )
        return [self._described(server_id, answer) for server_id, answer in answers.items()]

    def _described(self, server_id: str, answer: ServerKeys | RegistryError) -> ServerKeys:
        found = ServerKeys(error=str(answer)) if isinstance(answer, RegistryError) else answer
        node = self.consensus.name_of(server_id)
        return replace(found, id=server_id, node=node, voter=server_id in self._voter_ids())

    async def own_keys(self, needed: list[NeededKey]) -> ServerKeys:
        if self.keeper is None:
            return ServerKeys(missing={key.fingerprint: _NO_ACL for key in needed})
        return await self.keeper.encryptor.try_keys(needed)

    async def _try_keys(self, call: TryKeysCall) -> ServerKeys:
        found = await self.own_keys(call.needed)
        if call.decides_vote and found.missing:
            self._log_no_vote(self.consensus.server_id, found)
        return found
