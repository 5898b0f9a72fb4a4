"""The leader compares the servers' states. Every server stores and reports the results."""

import asyncio
import logging
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import msgspec

from registry.calls.base import CallHandlers
from registry.errors import (
    NotLeader,
    RegistryError,
    Rejected,
    ServersFrozen,
    StorageError,
    Unavailable,
)
from registry.runtime.single_flight import SingleFlight
from registry.runtime.supervisor import note_success
from registry.runtime.tasks import is_set_within
from registry.runtime.wall_clock import now_ms
from registry.server.consensus import ClusterConsensus
from registry.server.digests.calls import (
    WAIT_S,
    CompareCall,
    ComparisonReport,
    DigestAnswer,
    DigestCall,
    Progress,
    ReportCall,
    ResultsCall,
)
from registry.server.digests.local import LocalDigests
from registry.server.digests.results import (
    Comparison,
    ComparisonResults,
    Digests,
    ServerStatus,
    judge,
    merge,
    verdicts,
)
from registry.server.peers.peers import Peers
from registry.state.digest import MARK
from registry.state.freeze import freeze_of
from registry.storage.keys import AGENT, encode_parts
from registry.storage.store import Batch, Store

logger = logging.getLogger("registry.server.digests")

#: Time until the next automatic comparison: `INTERVAL_S` if all servers were equal, else `RETRY_S`.
INTERVAL_S, RETRY_S = 3600.0, 600.0
#: Shortest time before an automatic comparison. A new leader has more urgent work.
PAUSE_MIN_S = 60.0

#: A server is left out of a comparison if it lags this long, or makes no progress for this long.
LAG_MAX_S, STALL_MAX_S = 15.0, 60.0

#: Time limits of a `DigestCall` and of a `ResultsCall`. `registry status` waits for a
#: `ResultsCall`.
_DIGEST_S: Final = WAIT_S + 8.0
_EXCHANGE_S: Final = 1.0

_FINDINGS_KEY: Final = AGENT + encode_parts("digest-findings")


@dataclass(slots=True)
class _Run:
    """A comparison that is requested or running."""

    id: str = field(default_factory=lambda: secrets.token_hex(8))
    #: Server id -> how many rows it has hashed so far, for the servers that are not done.
    rows: dict[str, int] = field(default_factory=dict)
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    #: Why the comparison has no result.
    error: RegistryError | None = None


@dataclass(eq=False, kw_only=True)
class Comparer:
    """Compares the servers' states while this server leads, and answers calls about the results."""

    consensus: ClusterConsensus
    peers: Peers
    store: Store
    local: LocalDigests
    #: This server's token for other servers; "" without access control.
    token: str
    on_failure: Callable[[Exception], None]

    def __post_init__(self) -> None:
        self._known = ComparisonResults()
        try:
            if (raw := self.store.get(_FINDINGS_KEY)) is not None:
                self._known = msgspec.msgpack.decode(raw, type=ComparisonResults)
        except msgspec.DecodeError, UnicodeDecodeError:
            logger.warning("the stored result of the last comparison is corrupt; ignoring it")
        self._run: _Run | None = None
        self._is_requested = asyncio.Event()
        self._exchanges = SingleFlight()

    def handlers(self) -> CallHandlers:
        return {
            ReportCall: self._answer_report,
            CompareCall: self._answer_compare,
            DigestCall: self._answer_digest,
            ResultsCall: self._answer_findings,
        }

    def verdicts(self) -> list[ServerStatus]:
        """Return for each server whether its state was found equal, different, or not compared."""
        names = {each: self.consensus.name_of(each) for each in self._server_ids()}
        return verdicts(self._known, names)

    def _server_ids(self) -> list[str]:
        return [server.id for server in self.consensus.configuration.servers]

    def _other_ids(self) -> list[str]:
        return [each for each in self._server_ids() if each != self.consensus.server_id]

    # Requests of operators

    async def _answer_report(self, call: ReportCall) -> ComparisonReport:
        await self._exchanges.queued(None, self._exchange)
        return ComparisonReport(self._known.last, self.verdicts())

    async def _answer_compare(self, call: CompareCall) -> ComparisonReport:
        self._validate_leader()
        running = None
        if len(self._server_ids()) > 1 and not (call.id and call.id == self._known.last.id):
            run = self._run = self._run or _Run()
            self._is_requested.set()
            await is_set_within(run.ended, WAIT_S)
            self._validate_leader()
            if run.error is not None:
                raise run.error
            if self._known.last.id != run.id:
                running = Progress(run.id, min(run.rows.values(), default=0))
        return ComparisonReport(self._known.last, self.verdicts(), running)

    def _validate_leader(self) -> None:
        if not self.consensus.is_leader:
            raise NotLeader(self.consensus.leader_id)
        if freeze_of(self.store).is_on:
            raise ServersFrozen()  # no comparison runs while the state is frozen

    # The leader's task

    async def lead(self) -> None:
        """Compare the servers' states periodically and on request, until cancelled."""
        while True:
            await is_set_within(self._is_requested, self._pause_s())
            run = self._run = self._run or _Run()
            try:
                if len(self._server_ids()) > 1:
                    await self._compare(run)
                note_success()
            except Unavailable as error:
                logger.info("could not start to compare the servers' states: error=%s", error)
                run.error = error
            except Exception:
                run.error = RegistryError("the comparison failed: the leader's log has the cause")
                raise
            finally:
                self._run = None
                self._is_requested.clear()
                run.ended.set()

    def _pause_s(self) -> float:
        are_equal = all(each.status == "equal" for each in self.verdicts())
        age_s = max(0.0, time.time() - self._known.last.at_ms / 1000)
        return max(PAUSE_MIN_S, (INTERVAL_S if are_equal else RETRY_S) - age_s)

    async def _compare(self, run: _Run) -> None:
        await self.consensus.mark(MARK + run.id.encode())
        index = self.local.index_of(run.id)
        at_ms = now_ms()
        servers = self._server_ids()
        answers = await asyncio.gather(*(self._fetch(each, run) for each in servers))
        await self._exchange()  # first learn the results of earlier leaders' comparisons
        comparison = Comparison(max(index, self._known.last.number + 1), run.id, index, at_ms)
        self._learn(judge(self._known, comparison, dict(zip(servers, answers, strict=True))))
        await self._exchange(self.consensus.server_id)

    async def _fetch(self, server_id: str, run: _Run) -> Digests | str:
        """Return a server's digests, or why it has given none."""
        rows = None
        since_s = time.monotonic()
        try:
            while (answer := await self._ask_digest(server_id, run.id)).tables is None:
                if answer.rows != rows:
                    rows = answer.rows
                    since_s = time.monotonic()
                    run.rows[server_id] = rows or 0
                elif rows is None and time.monotonic() - since_s > LAG_MAX_S:
                    return "is too far behind the leader"
                elif time.monotonic() - since_s > STALL_MAX_S:
                    return "is too busy to read its state"
        except Rejected as error:
            return f"refuses: {error}"
        except RegistryError:
            return "does not answer"
        finally:
            run.rows.pop(server_id, None)
        return answer.tables

    async def _ask_digest(self, server_id: str, mark_id: str) -> DigestAnswer:
        if server_id == self.consensus.server_id:
            return await self.local.answer(mark_id)
        call = DigestCall(mark_id)
        return await self.peers.ask(server_id, call, limit_s=_DIGEST_S, token=self.token)

    # Between servers

    async def _answer_digest(self, call: DigestCall) -> DigestAnswer:
        return await self.local.answer(call.id)

    async def _answer_findings(self, call: ResultsCall) -> ComparisonResults:
        if call.source_id in self._other_ids():
            fetch = partial(self._learn_from, [call.source_id], ResultsCall())
            await self._exchanges.queued(call.source_id, fetch)
        return self._known

    async def _exchange(self, source_id: str = "") -> None:
        await self._learn_from(self._other_ids(), ResultsCall(source_id))

    async def _learn_from(self, server_ids: list[str], call: ResultsCall) -> None:
        """Fetch the comparison results of these servers, and merge those that arrive in time."""
        answers = await self.peers.ask_each(server_ids, call, limit_s=_EXCHANGE_S, token=self.token)
        for answer in answers.values():
            if not isinstance(answer, RegistryError):
                self._learn(answer)

    def _learn(self, findings: ComparisonResults) -> None:
        """Merge comparison results into ours, store them, and log the changes."""
        before, self._known = self._known, merge(self._known, findings, self._server_ids())
        if self._known == before:
            return
        for server_id, finding in self._known.servers.items():
            name = self.consensus.name_of(server_id)
            former = before.servers.get(server_id)
            if finding.tables and finding != former:
                logger.error(
                    'the state of a server differs from %s; see "Servers that differ" in '
                    "`registry docs operations`: server=%s tables=%s index=%d",
                    "the majority" if finding.has_majority else "that of another one",
                    name,
                    ",".join(finding.tables),
                    finding.comparison.index,
                )
            elif not finding.tables and former is not None and former.tables:
                logger.info("the state of a server matches the others again: server=%s", name)
        batch = Batch()
        batch.put(_FINDINGS_KEY, msgspec.msgpack.encode(self._known))
        try:
            self.store.write(batch)
        except StorageError as error:
            self.on_failure(error)
