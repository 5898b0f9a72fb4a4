"""While a majority of the servers is connected, it accepts writes within a bound.

A *majority* is a group of running servers that no fault touches, nor the links between them. It has
more than half of the voters; a voter that autopilot has removed on its own still counts. Faults may
go on elsewhere. Each such group must acknowledge a write before the bound has passed. A failover of
the database touches all servers, so the time starts again.
"""

import asyncio
import itertools
from collections.abc import Sequence

from registry.raft.membership import decode_configuration, voter_ids
from registry.raft.messages import Entry, EntryKind
from simulation.checks.base import Check
from simulation.checks.recovery import MOVED_S
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.world.host import JOB_S_MAX

_LOOK_S = 0.25
_WRITE_EVERY_S = 2

#: The bound: two elections of up to two election timeouts each, and the time that TCP may wait
#: before it sends again, and the pause between two writes.
_ELECTION_TIMEOUTS = 4
_EXTRA_S = 6 + _WRITE_EVERY_S

Group = tuple[Agent, ...]


def is_sound(server: Agent) -> bool:
    """Whether the server runs, and no fault touches it."""
    return (
        server.is_running
        and server.process.is_alive
        and not server.driver.is_quarantined  # it has an older disk, and needs all other voters
        and not server.store.failing
        and server.job_s_max < 2 * JOB_S_MAX
        and server.process.blocked_until_s <= server.scheduler.now_s
        and "receive" not in vars(server.driver)  # see `bad_messages`
        and not server.cluster.engines.is_disturbed(server)
    )


class Availability(Check):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._index = 0
        self._voters: set[str] = set()
        self._pruned: set[str] = set()
        #: Since when each majority has existed without a write, and the processes that form it.
        self._waiting: dict[tuple[Group, tuple[object, ...]], float] = {}
        self._moves = 0
        self._moved_until_s = 0.0
        self._failovers = 0
        self._failover_at_s = 0.0
        self._last_reply = ""

    def pruned(self, leader: Agent, server_id: str) -> None:
        if server_id in voter_ids(leader.driver.configuration):
            self._pruned.add(server_id)

    def applied(self, server: Agent, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION and entry.index > self._index:
                before, self._voters = self._voters, set(voter_ids(decode_configuration(entry)))
                self._index = entry.index
                if before - self._voters - self._pruned or self._voters - before:
                    self._pruned.clear()  # an operator or a new server has changed the cluster

    async def watch(self) -> None:
        self._waiting = {}
        async with asyncio.TaskGroup() as group:
            for look in itertools.count():
                await asyncio.sleep(_LOOK_S)
                self._look()
                if self._waiting and look % (_WRITE_EVERY_S / _LOOK_S) == 0:
                    longest, _ = min(self._waiting, key=self._waiting.__getitem__)
                    group.create_task(self._write(longest[look // 8 % len(longest)]))

    async def _write(self, server: Agent) -> None:
        self.cluster.http.drop_half_open(server)
        reply = await self.cluster.http(server, "PUT", "/v1/kv/availability")
        self._last_reply = f"{server.name} answers {reply.status} {reply.body!r}"
        if reply.status == 200:
            self.cluster.note("majority wrote")
            self._waiting.clear()

    def _look(self) -> None:
        cluster = self.cluster
        now_s = self.cluster.scheduler.now_s
        keys = [(each, tuple(server.process for server in each)) for each in self._majorities()]
        self._waiting = {key: self._waiting.get(key, now_s) for key in keys}
        if (moves := cluster.scheduler.counts["address changed"]) > self._moves:
            self._moves, self._moved_until_s = moves, now_s + MOVED_S
        if (failovers := cluster.scheduler.counts["database promoted"]) > self._failovers:
            self._failovers = failovers
            self._failover_at_s = now_s
        timeout_s = cluster.servers[0].keys["performance"]["raft_multiplier"]
        bound_s = _ELECTION_TIMEOUTS * timeout_s + _EXTRA_S
        for (servers, _), since_s in self._waiting.items():
            if now_s > max(since_s, self._moved_until_s, self._failover_at_s) + bound_s:
                names = " ".join(each.name for each in servers)
                text = f"{names} have accepted no write for {now_s - since_s:.0f} s"
                cluster.fail("availability", f"{text}; {self._last_reply}")

    def _majorities(self) -> list[Group]:
        sound = [each for each in self.cluster.servers if is_sound(each)]
        groups = (
            each
            for size in range(1, len(sound) + 1)
            for each in itertools.combinations(sound, size)
        )
        return [each for each in groups if self._is_majority(each) and self._is_connected(each)]

    def _is_majority(self, servers: Group) -> bool:
        """During a change of the voters, the group needs a majority of each list that it has."""
        ids = {each.driver.server_id for each in servers}
        lists = (set(voter_ids(each.driver.configuration)) | self._pruned for each in servers)
        return all(2 * len(ids & voters) > len(voters) and ids <= voters for voters in lists)

    def _is_connected(self, servers: Group) -> bool:
        links = itertools.permutations(servers, 2)
        return not any(self.cluster.network.is_disturbed(*link) for link in links)
