"""The programs of `registry lock` never overlap, when holders are cut off, paused or killed.

Each program ignores SIGTERM, and so does its child. The child appends the fencing number to a
journal again and again, so the order of the lines is the history.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import groupby
from pathlib import Path

import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.agents.stubborn import family
from support.network.netns import NamespaceNetwork, unavailable_reason

#: The command with a TTL of 3 s.
QUICK = """
import sys
from registry.cli import locks, main
locks.TIMES = locks.LockTimes(3)
from registry.cli.commands import lock
lock.TERM_BEFORE_SECONDS, lock.KILL_BEFORE_SECONDS = 0.5, 0.25
sys.exit(main.main())
"""

#: A session expires after 30 s, and the lock delay is 15 s.
TAKEOVER_S = 90

#: The longest election timeout by default. After a split vote a second one passes, and the holders
#: of the majority then rightly stop their programs.
ONE_ELECTION_S = 10


@contextmanager
def lock(
    agent: AgentProcess, log: Path, *words: str, start: Sequence[str] = ("-m", "registry")
) -> Iterator[subprocess.Popen[bytes]]:
    """Run the command, with its steps and errors in `log`."""
    address = f"-http-addr={agent.client.settings.address}"
    command = [sys.executable, *start, "lock", "-verbose", address, *words]
    with (
        log.open("wb") as output,
        subprocess.Popen(command, stdout=output, stderr=output) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


class History:
    """The holders of one lock, or of the one free place of a semaphore."""

    def __init__(self, stack: ExitStack, journal: Path, *flags: str) -> None:
        self._stack = stack
        self._journal = journal
        self._flags = flags
        journal.touch()

    def contend(self, agent: AgentProcess, who: str) -> subprocess.Popen[bytes]:
        write = f'echo "$REGISTRY_LOCK_FENCE {who}" >> {self._journal}'
        loop = f"for n in $(seq 1200); do {write}; sleep 0.1; done"
        program = f"exec 2>&-; trap '' TERM; ({loop}) & wait"
        words = *self._flags, self._journal.name, program
        return self._stack.enter_context(lock(agent, self._log(who), *words))

    def _log(self, who: str) -> Path:
        return self._journal.with_suffix(f".{who}.log")

    def _report(self, who: str) -> str:
        return f"{who} of {self._journal.name}, after {self.turns()}: {self._log(who).read_text()}"

    def wait_for_session(self, who: str) -> None:
        """Wait until the contender knows its session. If that answer is lost, it gives up."""
        log = self._log(who)
        wait_until(lambda: "Attempting lock" in log.read_text(), lambda: self._report(who))

    def turns(self) -> list[tuple[str, str]]:
        lines = self._journal.read_text().split("\n")[:-1]
        return [(line.partition(" ")[0], line.partition(" ")[2]) for line, _ in groupby(lines)]

    def wait_for(self, who: str) -> None:
        wait_until(
            lambda: who in dict(self.turns()).values(),
            lambda: self._report(who),
            seconds=TAKEOVER_S,
        )

    def validate(self, *holders: str) -> None:
        """Each holder had one turn, and a greater number than the holder before it."""
        self.wait_for(holders[-1])
        size = self._journal.stat().st_size  # an earlier holder that still runs writes meanwhile
        wait_until(lambda: self._journal.stat().st_size > size + 60, "some more lines")
        assert tuple(who for _, who in self.turns()) == holders, self._journal.name
        fences = [int(fence) for fence, _ in self.turns()]
        assert fences == sorted(set(fences))


@pytest.mark.slow
def test_a_paused_holder_ends_its_program_before_the_session(tmp_path: Path) -> None:
    config: dict[str, object] = {"data_dir": "", "session_ttl_min": "1s"}
    log = tmp_path / "lock.log"
    with (
        AgentProcess(tmp_path, arguments=("-dev",), config=config) as agent,
        family(tmp_path / "program") as started,
        lock(agent, log, "app", str(started.script), start=("-c", QUICK)) as process,
    ):
        started.wait_for_start()
        process.send_signal(signal.SIGSTOP)
        started.wait_for_end()
        assert agent.client.get("/v1/session/list").json()
        process.send_signal(signal.SIGCONT)
        assert process.wait(timeout=30) == 1
        assert "the session was not renewed in time" in log.read_text()


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_no_overlap_when_agents_or_holders_fail(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, servers=1, clients=2) as cluster, ExitStack() as stack:
        [server], (hung, killed) = cluster.servers, cluster.clients
        agents = {"hung": hung, "killed": killed, "paused-lock": server, "killed-lock": server}
        histories = {name: History(stack, tmp_path / name) for name in agents}
        firsts = {name: histories[name].contend(agents[name], "first") for name in agents}
        for history in histories.values():
            history.wait_for("first")
            history.contend(server, "second")
        assert hung.process is not None
        os.kill(hung.process.pid, signal.SIGSTOP)
        killed.kill()
        firsts["paused-lock"].send_signal(signal.SIGSTOP)
        firsts["killed-lock"].kill()
        for history in histories.values():
            history.validate("first", "second")


@pytest.mark.essential
@pytest.mark.slow
@pytest.mark.timeout(240)
def test_no_overlap_under_a_partition(tmp_path: Path) -> None:
    """The leader and a client agent are cut off. One election must not disturb the majority."""
    if reason := unavailable_reason():
        pytest.skip(reason)
    config = {"performance": {"raft_multiplier": 5}}  # the default, with slow elections
    with (
        NamespaceNetwork(5, seed=0) as network,
        network.cluster(tmp_path, clients=2, config=config) as cluster,
        ExitStack() as stack,
    ):
        peers = "/v1/status/peers"
        wait_until(lambda: len(cluster.leader().client.get(peers).json()) == 3, "three voters")
        leader = cluster.leader()
        (stays, goes) = cluster.clients
        stack.enter_context(lock(stays, tmp_path / "log", "-n=2", "semaphore", "exec sleep 300"))
        wait_until(lambda: len(stays.client.kv_list("semaphore/")) == 2, "a place is taken")
        cut_off = {
            History(stack, tmp_path / "client"): goes,
            History(stack, tmp_path / "leader"): leader,
            History(stack, tmp_path / "semaphore", "-n=2"): goes,
            History(stack, tmp_path / "destroyed", "-name=destroyed"): goes,
        }
        undisturbed = History(stack, tmp_path / "majority")
        for history, agent in [*cut_off.items(), (undisturbed, stays)]:
            holder = history.contend(agent, "first")
            history.wait_for("first")
        sessions = stays.client.get("/v1/session/list").json()
        [destroyed] = [each["ID"] for each in sessions if each["Name"] == "destroyed"]
        for history in (*cut_off, undisturbed):
            history.contend(stays, "second")
        for history in (*cut_off, undisturbed):
            history.wait_for_session("second")

        minority = [leader.address, goes.address]
        network.partition(minority, [each for each in network.addresses if each not in minority])
        cut_at_s = time.monotonic()
        follower = next(each for each in cluster.servers if each is not leader)
        wait_until(
            lambda: (
                follower.client.get("/v1/status/leader").json().split(":")[0]
                not in ("", leader.address)
            ),
            "a new leader",
        )
        election_s = time.monotonic() - cut_at_s
        follower.client.put(f"/v1/session/destroy/{destroyed}")
        for history in cut_off:
            history.validate("first", "second")
        if election_s <= ONE_ELECTION_S or holder.poll() is None:
            undisturbed.validate("first")
            assert holder.poll() is None
        else:
            undisturbed.validate("first", "second")
