"""Asks the other servers where their logs end, and answers their questions."""

import asyncio
from contextlib import suppress

from registry.errors import EngineUnavailable
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.messages import (
    AnyMessage,
    Envelope,
    LogPosition,
    LogQuestion,
    LogReport,
    Sealed,
)
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.history.engine_generation import EngineGenerations
from registry.raft.shell.parts import ShellParts
from registry.runtime.tasks import is_set_within

#: How many times a `LogQuestion` is sent to a silent server. Attempts are counted instead of time,
#: because a deadline could expire while this process is paused.
_ROUNDS = 8

_CHALLENGE_KEY = "challenge"


class Inquiry:
    """Exchanges `LogQuestion` and `LogReport` with the other servers. Changes no term or role."""

    def __init__(
        self,
        core: ExternalLogCore,
        parts: ShellParts,
        engine: LogConnection,
        generations: EngineGenerations,
        limit_s: float,
    ) -> None:
        """`limit_s` is how long an inquiry waits for a silent server."""
        self._core = core
        self._parts = parts
        self._engine = engine
        self._generations = generations
        self._round_s = limit_s / _ROUNDS
        #: Whether the engine lacked entries of this server at the last comparison.
        self.has_lost_entries = False
        # Each server's latest report, kept even after that server has died.
        self._reports: dict[str, LogReport] = {}
        self._number = 0
        self._challenges: dict[str, LogQuestion] = {}  # unanswered, by sender
        self._reported = asyncio.Event()
        self._challenged = asyncio.Event()

    @property
    def ahead(self) -> list[LogReport]:
        """The latest reports of the servers whose log is ahead of ours, and has not diverged."""
        own = self._core.log.position
        reports = (self._reports[peer] for peer in self._peers if peer in self._reports)
        return [each for each in reports if each.position > own and not each.is_diverged]

    @property
    def _peers(self) -> list[str]:
        return [each.id for each in self._core.configuration.servers if each.id != self._core.id]

    async def ask(self, *, with_challenge: bool = False) -> list[LogReport]:
        """Ask the other servers where their logs end, and return the replies that arrive in time.

        With `with_challenge`, a random number is written to the engine first, and only servers that
        can read it answer. That proves that they use the same database.
        """
        self._number = number = self._parts.rng.getrandbits(62) + 1
        if with_challenge:
            await self._engine.put(_CHALLENGE_KEY, b"%d" % number)
        for _ in range(_ROUNDS):
            self._parts.transport.send(
                [
                    LogQuestion(**self._envelope(peer), number=number, is_challenge=with_challenge)
                    for peer in self._silent()
                ]
            )
            self._reported.clear()
            if self._silent():
                await is_set_within(self._reported, self._round_s)
            if all(map(self._core.is_gone, self._silent())):
                break
        return [each for each in self._reports.values() if each.number == number]

    def _silent(self) -> list[str]:
        answered = {peer for peer, each in self._reports.items() if each.number == self._number}
        return [peer for peer in self._peers if peer not in answered]

    def receive(self, message: AnyMessage) -> None:
        """Handle a message of another server of this cluster."""
        if isinstance(message, LogQuestion) and message.is_challenge:
            self._challenges[message.sender] = message
            self._challenged.set()
        elif isinstance(message, LogQuestion):
            self.report(message.sender, message.number)
        elif isinstance(message, LogReport):
            self._keep(message)
        elif isinstance(message, Sealed) and message.seal.index > self._core.last_index:
            sender = message.sender
            receiver = message.receiver
            term = message.term
            end = LogPosition(term, message.seal.index)
            self._keep(
                LogReport(
                    sender=sender, receiver=receiver, term=term, number=self._number, position=end
                )
            )

    def _keep(self, report: LogReport) -> None:
        peers = self._peers
        if report.sender in peers and report.number == self._number:
            self._reports = {peer: each for peer, each in self._reports.items() if peer in peers}
            self._reports[report.sender] = report
            if not self._silent():
                self._reported.set()

    def report(self, peer: str, number: int = 0) -> None:
        core = self._core
        report = LogReport(
            **self._envelope(peer),
            number=number,
            position=core.log.position,
            generation=self._generations.highest,
            is_leader=core.holder is not None,
            is_diverged=core.is_diverged,
            has_lost_entries=self.has_lost_entries,
        )
        self._parts.transport.send([report])

    async def answer_challenges(self) -> None:
        """Prove to asking servers that we share their database, until cancelled: reply only if the
        number in their question is also stored in our engine."""
        while True:
            await self._challenged.wait()
            self._challenged.clear()
            questions, self._challenges = self._challenges, {}
            with suppress(EngineUnavailable):
                item = await self._engine.get(_CHALLENGE_KEY)
                for question in questions.values():
                    if item is not None and item.value == b"%d" % question.number:
                        self.report(question.sender, question.number)

    def _envelope(self, peer: str) -> Envelope:
        core = self._core
        cluster_id = core.config.cluster_id
        return Envelope(sender=core.id, receiver=peer, term=core.term, cluster_id=cluster_id)
