"""Check that a cluster recovers when the faults stop: it elects, commits and converges (I-17)."""

from __future__ import annotations

from collections.abc import Callable

from registry.raft.ready import RaftRole
from support.checkers import Violation, voters
from support.simulation.cluster import Cluster
from support.simulation.options import TICK, T
from support.simulation.requests import Attempt
from support.simulation.world import World

#: Entries that a server which is behind must gain in one election timeout.
_CAUGHT_UP_PER_T = 40


class Recovery:
    """Continues the run without faults. Raises `Violation` if the cluster does not recover."""

    def __init__(self, world: World, cluster: Cluster) -> None:
        self._world = world
        self._cluster = cluster

    def expect(self) -> None:
        """Expect a leader within 10 T, soon equal states, and then no more elections (I-17)."""
        self._wait_until(lambda: self._cluster.leader() is not None, 10 * T, "no leader")
        self._wait_until(self._commits, 10 * T, "nothing is committed")
        self._world.loaded = False
        # A lone voter can be thousands of entries ahead, and some runs send them one by one.
        applied = [server.disk.written.applied_index for server in self._cluster.servers.values()]
        limit = (30 + (max(applied) - min(applied)) // _CAUGHT_UP_PER_T) * T
        self._wait_until(self._all_equal, limit, "servers do not become equal")
        # A delayed message from the time of faults may still hand over the leadership.
        options = self._world.options
        delay = options.network.tail_delay_max if options.network.tail else 0
        under_way = min(5 * T, max(0, options.duration + delay - self._world.schedule.now))
        self._go_on(under_way)
        calm_since = self._world.checker.elections
        self._go_on(10 * T - under_way)
        if self._world.checker.elections > calm_since + self._disturbances:
            raise Violation("I-17", "elections go on although nothing is wrong any more")
        self._expect_stability()
        self._expect_resignation()

    @property
    def _disturbances(self) -> int:
        """The number of elections that are acceptable without faults.

        A server without pre-vote that was cut off or removed may return with a higher term, which
        deposes a leader once (R-18).
        """
        return 2 if self._world.options.without_pre_vote else 0

    def _expect_stability(self) -> None:
        """Check that a voter which only the leader cannot reach deposes no leader.

        This must hold while the link is broken and when it heals, and the other servers must
        continue to commit (regression scenario 18).
        """
        leader = self._cluster.leader()
        assert leader is not None
        assert leader.core is not None
        others = [v for v in voters(leader.core.configuration) if v != leader.id]
        if len(others) < 2:
            return
        network, checker = self._world.network, self._world.checker
        elections = checker.elections
        network.cut_between([leader.id], [self._world.random.choice(others)])
        self._go_on(15 * T)
        self._wait_until(self._commits, 5 * T, "nothing is committed beside a broken link")
        network.heal()
        self._go_on(3 * T)
        if checker.elections > elections + self._disturbances:
            raise Violation("I-17", "one broken link deposed a leader")

    def _expect_resignation(self) -> None:
        """Check that a leader without answers steps down within 2 T (regression scenario 19)."""
        self._wait_until(self._commits, 10 * T, "nothing is committed after a broken link")
        leader = self._cluster.leader()
        if leader is None or leader.core is None or len(voters(leader.core.configuration)) < 2:
            return
        for other in self._cluster.servers:
            self._world.network.cut(other, leader.id)
        self._go_on(2 * T + 2 * TICK)
        term = leader.core.term
        leaders = self._world.checker.leaders
        if leader.core.role is RaftRole.LEADER and leaders.get(term) == leader.id:
            raise Violation("I-17", f"{leader.id} leads without any answers")

    # -- running and waiting ------------------------------------------------------------------

    def _go_on(self, duration: int) -> None:
        schedule = self._world.schedule
        schedule.run_until(schedule.now + duration, self._cluster.check)

    def _wait_until(self, condition: Callable[[], bool], limit: int, otherwise: str) -> None:
        deadline = self._world.schedule.now + limit
        while not condition():
            if self._world.schedule.now >= deadline:
                raise Violation("I-17", f"{otherwise} within {limit // T} T of calm")
            self._go_on(TICK)

    def _commits(self) -> bool:
        """Return whether a leader commits a new proposal."""
        leader = self._cluster.leader()
        if leader is None or leader.core is None:
            return False
        before = leader.core.commit_index
        done: list[str | None] = []
        leader.ask(Attempt("calm", "x", False, done.append, lambda _: None))
        self._go_on(T)
        return bool(done) and leader.core is not None and leader.core.commit_index > before

    def _all_equal(self) -> bool:
        """Return whether the leader and all its peers have applied the whole log of the leader."""
        leader = self._cluster.leader()
        if leader is None or leader.core is None:
            return False
        expected = leader.disk.written
        if expected.applied_index != expected.last_index:
            return False
        for server in leader.core.configuration.servers:
            image = self._cluster.servers[server.id].disk.written
            if image.applied_index != expected.applied_index:
                return False
            if image.state != expected.state:
                raise Violation("I-18", f"{server.id} and {leader.id} have different states")
        return True
