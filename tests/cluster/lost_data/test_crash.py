"""Kill an agent at random moments under write load: no acknowledged write may be lost.

`REGISTRY_CRASH_SEED` replays the delays.
"""

import base64
import random
import threading
import time
from pathlib import Path

import pytest

from registry.client import AgentUnreachable, ApiError, Client
from registry.testing.process import AgentProcess, wait_until
from support.invariants import assert_state, state_in
from support.runs.campaign import size
from support.runs.seeds import seed_from

pytestmark = pytest.mark.slow

ROUNDS = size(9, 200)
SEED = seed_from("REGISTRY_CRASH_SEED")
WRITERS = 8
PLUGIN = Path(__file__).resolve().parents[3] / "plugins" / "registry-sqlite"


class Writer(threading.Thread):
    """Writes to its own keys, one after another, and records the acknowledged values."""

    def __init__(self, client: Client, number: int, first: int) -> None:
        super().__init__(daemon=True)
        self.client = client
        self.number = number
        self.next = first
        self.acknowledged: dict[str, int] = {}
        self.stopped = threading.Event()

    def run(self) -> None:
        while not self.stopped.is_set():
            # Few keys with many versions: the test also detects the return of an old value.
            key = f"crash/{self.number}/{self.next % 50}"
            try:
                done = self.client.kv_put(key, str(self.next).encode())
            except AgentUnreachable, ApiError:
                return  # the agent was killed, so the outcome of this write is unknown
            assert done
            self.acknowledged[key] = self.next
            self.next += 1


def wait_for_writes(writers: list[Writer]) -> None:
    wait_until(lambda: all(len(each.acknowledged) > 1 for each in writers), "writes of each writer")


def stored(client: Client) -> dict[str, int]:
    return {
        entry["Key"]: int(base64.b64decode(entry["Value"])) for entry in client.kv_list("crash/")
    }


@pytest.mark.timeout(60 + 10 * ROUNDS)
@pytest.mark.parametrize(("engine", "rounds"), [("rocksdict", ROUNDS), ("sqlite", ROUNDS // 3)])
def test_every_acknowledged_write_survives_a_kill(tmp_path, capsys, engine, rounds):
    rng = random.Random(SEED)
    with capsys.disabled():
        print(f"\ncrash test: engine {engine}, {rounds} kills, seed {SEED}")
    options = (f"-storage-engine={engine}", f"-plugin-dir={PLUGIN}")
    agent = AgentProcess(tmp_path, arguments=("-server", "-bootstrap", *options))
    acknowledged: dict[str, int] = {}
    first = [0] * WRITERS
    total = 0
    try:
        for round_number in range(rounds):
            agent.start()
            found = stored(agent.client)
            lost = {
                key: (value, found.get(key))
                for key, value in acknowledged.items()
                if found.get(key, -1) < value
            }
            assert not lost, f"round {round_number}, seed {SEED}: lost {lost}"
            assert_state(state_in(agent.client.get("/v1/snapshot").body))
            writers = [Writer(agent.client, number, first[number]) for number in range(WRITERS)]
            for writer in writers:
                writer.start()
            wait_for_writes(writers)
            time.sleep(rng.uniform(0.05, 0.8))  # the random delay itself
            agent.kill()
            for writer in writers:
                writer.stopped.set()
                writer.join(30)
                assert not writer.is_alive()
                acknowledged.update(writer.acknowledged)
                total += len(writer.acknowledged)
                first[writer.number] = writer.next + 1
    finally:
        agent.kill()
    assert total > rounds * WRITERS, "the load was too small to prove anything"
    with capsys.disabled():
        print(f"crash test: engine {engine}, {total} acknowledged writes, none lost")
