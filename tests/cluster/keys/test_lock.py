"""A lock has only one holder at a time, even while servers are killed.

On three servers and two client agents, many processes take the lock in turn, some with py-consul,
some with `registry lock`. Meanwhile servers are killed and restarted. Sometimes a holder's session
is ended; the holder must notice that within the lock delay.
`REGISTRY_LOCK_SEED` replays the choice of servers.
"""

import itertools
import json
import random
import statistics
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.log_engines.chosen_engine import ClusterOnChosenEngine
from support.runs.campaign import size
from support.runs.seeds import seed_from

pytestmark = pytest.mark.slow

CONTENDER = Path(__file__).with_name("lock_contender.py")
SECONDS = size(8, 60)
PROCESSES = size(6, 20)
KILLS = size(1, 10)
SEED = seed_from("REGISTRY_LOCK_SEED")
#: Every n-th process runs `registry lock`, uses a server that may be killed, or loses its session.
COMMANDS_EVERY, AT_SERVER_EVERY, LOSES_EVERY = 5, 7, 8


#: The lock delay of the contenders, minus a tolerance, since the leader's time is in milliseconds.
LOCK_DELAY_SECONDS = 2 - 0.01


class Held(NamedTuple):
    """One period in which a process held the lock."""

    who: str
    token: int
    start: float
    end: float


def contend(agents: list[AgentProcess], journal: Path) -> list[subprocess.Popen[bytes]]:
    started = []
    for number, agent in enumerate(agents):
        kind = "commands" if number % COMMANDS_EVERY == COMMANDS_EVERY - 1 else "loop"
        who = f"{kind}-{number}-{agent.name}"
        command = [kind, agent.http_address, str(journal), who]
        if number % LOSES_EVERY == 0:
            command.append("--loses")
        with journal.with_name(f"{who}.log").open("wb") as log:
            started.append(
                subprocess.Popen(
                    [sys.executable, str(CONTENDER), *command],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                )
            )
    return started


def agents_for_contenders(cluster: AgentCluster) -> list[AgentProcess]:
    """Return mostly client agents.

    A session created on a server's node ends when that server dies.
    """
    clients = cluster.clients
    return [
        cluster.servers[number % 3]
        if number % AT_SERVER_EVERY == AT_SERVER_EVERY - 1
        else clients[number % len(clients)]
        for number in range(PROCESSES)
    ]


def kill_servers(cluster: AgentCluster, rng: random.Random) -> int:
    """Kill servers at random times, every second time the leader.

    Return the number of killed leaders.
    """
    begun = time.monotonic()
    leaders = 0
    for number in range(KILLS):
        moment = begun + SECONDS * (number + rng.uniform(0.2, 0.5)) / KILLS
        time.sleep(max(0.0, moment - time.monotonic()))  # the random delay itself
        leader = cluster.leader()
        server = leader if number % 2 == 0 else rng.choice(cluster.servers)
        leaders += server is leader
        server.kill()
        time.sleep(rng.uniform(0.0, 1.5))  # the downtime of the server
        server.start(wait=False)
        # Losing a second server before this one has recovered would leave no quorum.
        wait_until(server.is_ready, server.log_tail)
    return leaders


def read_journal(journal: Path) -> list[dict[str, Any]]:
    if not journal.exists():
        return []
    *whole, _ = journal.read_text().split("\n")  # the last line may be incomplete
    return [json.loads(line) for line in whole]


def is_complete(journal: Path) -> bool:
    """Return whether each process has held the lock, and a session was ended during that."""
    lines = read_journal(journal)
    takers = {line["who"] for line in lines if line["what"] == "end"}
    return len(takers) == PROCESSES and any(line["what"] == "ending" for line in lines)


def holds_of(lines: list[dict[str, Any]]) -> list[Held]:
    """Return the periods in the order of the journal. Fails if two of them overlap."""
    held: list[Held] = []
    holder: dict[str, Any] | None = None
    for line in lines:
        if line["what"] == "start":
            assert holder is None, f"two at once: {holder} and {line}; seed {SEED}"
            holder = line
        elif line["what"] == "end":
            assert holder is not None, f"an end without a start: {line}; seed {SEED}"
            assert (holder["who"], holder["token"]) == (line["who"], line["token"])
            held.append(Held(line["who"], line["token"], holder["time"], line["time"]))
            holder = None
    assert holder is None, f"held without an end: {holder}"
    return held


@pytest.mark.essential
@pytest.mark.timeout(120 + 2 * SECONDS)
def test_a_lock_has_one_holder_at_a_time(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    rng = random.Random(SEED)
    journal = tmp_path / "journal"
    with ClusterOnChosenEngine(tmp_path, servers=3, clients=2) as cluster:
        contenders = contend(agents_for_contenders(cluster), journal)
        begun = time.monotonic()
        try:
            leaders = kill_servers(cluster, rng)
            wait_until(lambda: time.monotonic() > begun + SECONDS, "", seconds=SECONDS + 1)
            wait_until(
                lambda: is_complete(journal),
                lambda: f"a turn for each; {journal.read_text()[-2000:]} {logs_of(tmp_path)}",
                seconds=40,
            )
            seconds = time.monotonic() - begun
            (tmp_path / "stop").touch()
            for process in contenders:
                assert process.wait(60) == 0, logs_of(tmp_path)
        finally:
            for process in contenders:
                process.kill()
    lines = read_journal(journal)
    held = holds_of(lines)
    ended = {line["token"]: line["time"] for line in lines if line["what"] == "ending"}
    for before, after in itertools.pairwise(held):
        assert before.end <= after.start, f"two at once: {before} and {after}; seed {SEED}"
        assert before.token < after.token, (
            f"the token did not increase: {before}, {after}; seed {SEED}"
        )
        free_from = ended.get(before.token, 0.0) + LOCK_DELAY_SECONDS
        assert free_from <= after.start, f"within the lock delay: {before}, {after}; seed {SEED}"
    times = Counter(each.who for each in held)
    lost = Counter(line["who"] for line in lines if line["what"] == "lost")
    gaps = [
        after.start - before.end
        for before, after in itertools.pairwise(held)
        if before.token not in ended
    ]
    with capsys.disabled():
        print(
            f"\nlock: {PROCESSES} processes for {seconds:.0f} s, {KILLS} servers killed "
            f"({leaders} leaders), taken {len(held)} times, by each {min(times.values())} to "
            f"{max(times.values())}; free for {statistics.median(gaps) * 1000:.0f} ms (median), "
            f"{max(gaps):.2f} s (most); {len(ended)} sessions ended, {sum(lost.values())} "
            f"lost, seed {SEED}"
        )
    assert leaders, f"no leader was among the killed, seed {SEED}"
    # A session survives the loss of any server except the one on whose node it was created.
    assert not [who for who in lost if "client" in who], f"{lost}, seed {SEED}"


def logs_of(root: Path) -> str:
    return "\n".join(path.read_text(errors="replace")[-1500:] for path in root.glob("*-*.log"))
