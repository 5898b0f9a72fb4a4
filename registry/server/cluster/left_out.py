"""Keeps the servers that a manual recovery has left out from running a second cluster (R-60).

Such servers may return with their data, and be a majority of the old list. So a starting server
first asks the servers on its list, and takes no part in consensus or gossip meanwhile:

    a server of its own cluster serves ─────────────> it serves too
    else a voter has been recovered without it ─────> it leaves a mark on its disk, and stops
    else, also if nobody answers ───────────────────> it runs, and asks until it has a leader

A server *serves* once it has had a leader, or a serving server has admitted it. The first line
keeps a cluster running through restarts, after one of its servers was recovered by mistake. A
server that merely runs admits nobody, because it may have started while the recovered server was
down. The mark stops each later start, for the same reason.

Only answers from the addresses in the Raft configuration count, because gossip can be forged. A
cluster on a log engine has its mark in the engine (`registry.raft.shell.engine.ownership`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import override

from registry.calls.cluster import PeersAnswer
from registry.errors import LeftOut
from registry.raft.membership import voter_ids
from registry.raft.ready import RoleChange
from registry.runtime.private_files import replace_private_file, sync_directory
from registry.runtime.tasks import task_group
from registry.server.cluster.bootstrap import Inquiry, peers_answer
from registry.server.cluster.split_brain_sides import how_to_keep, is_of_other_side, sides_of

logger = logging.getLogger("registry.server.recovery")

#: How long a start waits for servers that do not answer, in seconds.
WAIT_S = 1.5


def _mark(directory: Path, cluster_id: str) -> Path:
    # With the id in its name, the mark ends when this server is itself recovered or emptied.
    return directory / f"left-out-{cluster_id}"


def validate_not_left_out(directory: Path, cluster_id: str) -> None:
    """Raise `LeftOut` if an earlier start has left its mark in the Raft `directory`. Blocks."""
    if (mark := _mark(directory, cluster_id)).exists():
        text = f"this server was left out of a recovery; to start it anyway, delete {mark}"
        with suppress(OSError):
            text = mark.read_text(encoding="utf-8", errors="replace").strip() or text
        raise LeftOut(text)


@dataclass(eq=False, kw_only=True)
class LeftOutCheck(Inquiry):
    """Decides whether a starting server may serve."""

    node_name: str
    address: str
    #: The Raft directory, which gets the mark. None if nothing is stored.
    directory: Path | None
    #: Returns once this server has the keys for calls to other servers.
    wait_for_keys: Callable[[], Awaitable[None]]

    @override
    def __post_init__(self) -> None:
        super().__post_init__()
        configuration = self.consensus.configuration
        others = set(voter_ids(configuration)) - {self.consensus.server_id}
        #: Whether this server may still turn out to be left out.
        self.is_starting = bool(others) and not configuration.log_generation.engine
        #: Set once this server may take part in consensus and gossip.
        self.may_run = asyncio.Event()
        if not self.is_starting:
            self.may_run.set()

    def role_changed(self, change: RoleChange) -> None:
        if change.leader_id:
            self.is_starting = False

    async def run(self) -> None:
        """Return once this server serves. Raises `LeftOut` if it must not."""
        await self.wait_for_keys()
        await self._repeat_rounds(until=lambda: not self.is_starting)

    @override
    async def round(self) -> bool:
        answers = await self._ask_listed()
        if self.is_starting and any(map(self._was_recovered, answers.values())):
            raise await self._refusal(answers)
        self.may_run.set()
        return not self.is_starting

    async def _ask_listed(self) -> dict[str, PeersAnswer]:
        """Return the answers by address. It ends at once if a serving server admits this one."""
        own_id = self.consensus.server_id
        others = [each for each in self.consensus.configuration.servers if each.id != own_id]
        answers: dict[str, PeersAnswer] = {}

        async def ask(address: str) -> None:
            if (answer := await self._ask_one(address)) is not None:
                answers[address] = answer
                if self._serves_with_us(answer):
                    self.is_starting = False
                    for task in tasks:
                        task.cancel()

        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S), task_group() as group:
                tasks = [group.create_task(ask(each.address)) for each in others]
        listed = {(each.id, each.address) for each in others}
        return {at: each for at, each in answers.items() if (each.server_id, at) in listed}

    def _serves_with_us(self, answer: PeersAnswer) -> bool:
        is_ours = bool(answer.peers) and answer.cluster_id == self.consensus.cluster_id
        return is_ours and not answer.is_starting

    def _was_recovered(self, answer: PeersAnswer) -> bool:
        """Whether the answer is from one of our voters, in a later cluster that has had a leader.

        Only a leader writes an entry with the raised term. So a recovery that elects nobody stops
        no server, and one whose leader has just changed or restarted still does.
        """
        consensus = self.consensus
        return (
            answer.server_id in voter_ids(consensus.configuration)
            and is_of_other_side(answer, consensus.cluster_id)
            and answer.position.term > consensus.term
        )

    async def _refusal(self, answers: Mapping[str, PeersAnswer]) -> LeftOut:
        """Write the mark, and return the error that stops this server."""
        consensus = self.consensus
        own = peers_answer(consensus, (), node=self.node_name, term=consensus.term)
        sides = sides_of(consensus.cluster_id, {**answers, self.address: own}, consensus.name_of)
        mark = _mark(self.directory or Path(), consensus.cluster_id)
        text = (
            "this server would start a second cluster: a recovery with peers.json has continued "
            f"the cluster on {sides.other}, without {sides.own}. Choose a side. "
            f"{how_to_keep(sides.other, sides.own)} {how_to_keep(sides.own, sides.other)} "
            f"For this second choice, also delete the file {mark} on {sides.own}"
        )
        if self.directory is not None:
            try:
                await asyncio.to_thread(_write_mark, mark, text)
            except OSError as error:
                logger.warning("cannot keep this server from starting again: error=%s", error)
        return LeftOut(text)


def _write_mark(mark: Path, text: str) -> None:
    replace_private_file(mark, f"{text}\n".encode())
    sync_directory(mark.parent)
