"""Power cuts: each agent starts again without help, and has all that it had acknowledged.

The agents run the archive in virtual machines (`support/power`). This needs root, the Debian
packages that a skip names, and whatever `make archive` needs.
"""

import os
import random
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from registry.client import AgentUnreachable
from registry.state.level import FEATURE_LEVEL
from support.power.fleet import REQUEST_S, SNAPSHOT_WRITES, WAIT_S, Fleet
from support.power.images import HAS_DATA_DIRECTORY, Images, make_images
from support.power.ledger import Ledger
from support.power.machines import Machine, cut, own_network, unavailable_reason
from support.runs.campaign import size
from support.runs.seeds import seed_from
from support.upgrades.archive import built_archive
from support.upgrades.versions import PREVIOUS_VERSION, former_version, unpacked

pytestmark = pytest.mark.campaign

#: Lines on the console that mark the stages of an agent's first start.
FIRST_START = (HAS_DATA_DIRECTORY, HAS_DATA_DIRECTORY, "Node ID:", "gossip is up")

#: Random values that make a snapshot large enough for a cut during its transfer.
BALLAST_VALUES = 12
BALLAST_VALUE_BYTES = 400_000

#: The control's build lacks the syncs of the Raft log and of the agent's registrations. Nor does it
#: note how far the log is synced, because a server would then notice the loss and refuse to start.
SYNCS = {
    "storage/rocks.py": (
        "database.flush_wal(True)\n                self._synced.note(sequence)",
        "database.flush_wal(False)",
    ),
    "agent/local/record_file.py": (" | os.O_DSYNC", ""),
}


@pytest.fixture(scope="module")
def images(tmp_path_factory: pytest.TempPathFactory) -> Images:
    """Images with three builds: `present`, `previous` and `control`."""
    if reason := unavailable_reason():
        pytest.skip(reason)
    directory = tmp_path_factory.mktemp("images")
    builds = directory / "builds"
    present = unpacked(built_archive(directory / "dist"), builds).site.rename(builds / "present")

    def packages_of(build: str) -> Path:
        shutil.copytree(present, builds / build, symlinks=True)
        return next((builds / build).glob("lib/python*.*/site-packages"))

    def compile_again(*paths: Path) -> None:
        options = ("-B", "-m", "compileall", "-qf", "--invalidation-mode=unchecked-hash")
        subprocess.run([present / "bin/python", *options, *paths], check=True)

    packages = packages_of("previous")
    for source in former_version(directory / "previous", PREVIOUS_VERSION).site.glob("registry*"):
        shutil.rmtree(packages / source.name, ignore_errors=True)
        compile_again(shutil.copytree(source, packages / source.name))

    packages = packages_of("control")
    for name, (synced, unsynced) in SYNCS.items():
        path = packages / "registry" / name
        assert path.read_text().count(synced) == 1, name
        path.write_text(path.read_text().replace(synced, unsynced))
        compile_again(path)
    return make_images(directory, builds)


@pytest.fixture
def rng() -> random.Random:
    seed = seed_from("POWER_SEED")
    print(f"\nPOWER_SEED={seed}")
    return random.Random(seed)


@pytest.fixture
def fleet(images: Images, tmp_path: Path) -> Iterator[Fleet]:
    with own_network():
        fleet = Fleet(tmp_path, images)
        try:
            yield fleet
        finally:
            cut(*fleet.machines)


def start(fleet: Fleet) -> Ledger:
    fleet.power_on()
    fleet.create_tokens()
    fleet.wait_until_whole()
    assert [each.is_ahead() for each in fleet.machines] == [False, True, False, False]
    return Ledger(fleet)


def cut_power(machines: list[Machine], moment: str) -> None:
    cut(*machines)
    names = ", ".join(each.name for each in machines)
    print(f"{time.strftime('%X')} cut {names}: {moment}", flush=True)


def assert_protections_are_remembered(fleet: Fleet) -> None:
    """Look at the disk of each machine that is off, and whose agent had begun to serve."""
    for machine in fleet.machines:
        if not machine.is_on and "Started HTTP server" in machine.log():
            assert fleet.remembers_protections(machine), machine.name


def recover(fleet: Fleet) -> None:
    assert_protections_are_remembered(fleet)
    fleet.power_on()
    fleet.wait_until_whole()


def assert_nothing_is_lost(fleet: Fleet, ledger: Ledger) -> None:
    assert not ledger.losses()
    fleet.assert_equal_states()
    print(f"  nothing is lost of {dict(ledger.counts)}", flush=True)


def cut_under_load(ledger: Ledger, machines: list[Machine], moment: str) -> None:
    with ledger.writing():
        ledger.install_gossip_key()
        ledger.write_last_key()
        cut_power(machines, moment)


def cut_during(request: Callable[[], object], machines: list[Machine], delay_s: float) -> bool:
    """Cut after the delay, or at the answer if that comes first. Return whether it succeeded."""
    with ThreadPoolExecutor(1) as thread:
        began_s = time.monotonic()
        answer = thread.submit(request)
        wait([answer], timeout=delay_s)
        state = "right after its answer" if answer.done() else "before its answer"
        cut_power(machines, f"{time.monotonic() - began_s:.1f} s into {request.__name__}, {state}")
    error = answer.exception()
    assert not error or isinstance(error, AgentUnreachable) or error.status >= 500, "a refusal"
    return not error


def cut_during_the_first_start(fleet: Fleet, rng: random.Random) -> None:
    def start_and_cut(machine: Machine, line: str, delay_s: float) -> None:
        machine.power_on(fleet.build)
        fleet.wait(lambda: line in machine.log(), f"{line!r} on {machine.name}")
        time.sleep(delay_s)
        cut_power([machine], f"first start, {delay_s:.1f} s after {line!r}")

    lines = rng.sample(FIRST_START, len(fleet.machines))
    delays_s = [rng.uniform(0, 2) for _ in lines]
    with ThreadPoolExecutor(len(lines)) as threads:
        list(threads.map(start_and_cut, fleet.machines, lines, delays_s))
    fleet.power_on()
    fleet.leader()
    cut_power(fleet.machines, "first start, right after the first election")
    assert_protections_are_remembered(fleet)


def cut_during_a_transfer(fleet: Fleet, ledger: Ledger, rng: random.Random) -> None:
    """A follower needs a snapshot. Cut it while it receives one, and then the sender."""
    follower = rng.choice([each for each in fleet.servers if each is not fleet.leader()])
    cut_under_load(ledger, [follower], "a follower, which then misses many writes")
    leader = fleet.leader()
    for _ in range(SNAPSHOT_WRITES):
        ledger.store_key(leader)

    def receive_a_part() -> str:
        share = rng.uniform(0.2, 0.8)
        goal = follower.received_bytes() + share * BALLAST_VALUES * BALLAST_VALUE_BYTES
        follower.power_on(fleet.build)
        fleet.wait(lambda: follower.received_bytes() > goal, "the transfer of a snapshot")
        return f"after {share:.0%} of a snapshot"

    cut_power([follower], f"the receiver, {receive_a_part()}")
    assert "installed a snapshot" not in follower.log()
    leader = fleet.leader()
    cut_power([leader], f"the sender, {receive_a_part()}")
    assert "sending a snapshot" in leader.log()
    assert "installed a snapshot" not in follower.log()
    recover(fleet)
    assert_nothing_is_lost(fleet, ledger)
    assert "installed a snapshot" in follower.log()


def cut_during_restores(fleet: Fleet, ledger: Ledger, rng: random.Random) -> None:
    """A restore happens on all servers or on none, and stays if it was acknowledged."""
    leader = fleet.leader()
    snapshot = fleet.api(leader).get("/v1/snapshot", timeout=WAIT_S).body
    saved = ledger.stored_keys()

    def restore() -> None:
        fleet.api(leader).put("/v1/snapshot", body=snapshot, timeout=REQUEST_S)

    began_s = time.monotonic()
    restore()
    restore_s = time.monotonic() - began_s
    for kind in ("leader", "all", "all at the answer") * size(1, 1):
        with ledger.writing():
            leader = fleet.leader()
        delay_s = REQUEST_S if kind == "all at the answer" else rng.uniform(0.4, 1) * restore_s
        machines = [leader] if kind == "leader" else fleet.machines
        is_acknowledged = cut_during(restore, machines, delay_s)
        recover(fleet)
        is_restored = ledger.stored_keys() == saved
        print(f"  acknowledged: {is_acknowledged}, restored: {is_restored}")
        assert is_restored or not is_acknowledged
        if is_restored:
            ledger.keys = set(saved)
        assert_nothing_is_lost(fleet, ledger)


def test_cuts_of_a_new_cluster(fleet: Fleet, rng: random.Random) -> None:
    cut_during_the_first_start(fleet, rng)
    ledger = start(fleet)
    for kind in ("all", "leader", "client", "any", "leader", "two", "any") * size(1, 1):
        machines = {
            "all": fleet.machines,
            "leader": [fleet.leader()],
            "client": [fleet.client_agent],
            "any": rng.sample(fleet.machines, 1),
            "two": rng.sample(fleet.servers, 2),
        }
        cut_under_load(ledger, machines[kind], f"{kind}, under load")
        recover(fleet)
        assert_nothing_is_lost(fleet, ledger)

    api = fleet.api(fleet.leader())
    for number in range(BALLAST_VALUES):
        api.put(f"/v1/kv/ballast/{number}", body=os.urandom(BALLAST_VALUE_BYTES), timeout=WAIT_S)
    cut_during_a_transfer(fleet, ledger, rng)
    cut_during_restores(fleet, ledger, rng)


def test_cuts_during_an_upgrade(fleet: Fleet, rng: random.Random) -> None:
    fleet.build = "previous"
    ledger = start(fleet)
    assert all(f"Version: '{PREVIOUS_VERSION}'" in each.log() for each in fleet.machines)
    fleet.build = "present"
    cut_under_load(ledger, fleet.machines, f"on {PREVIOUS_VERSION}, with the new one installed")
    recover(fleet)
    assert_nothing_is_lost(fleet, ledger)

    former_levels = []

    def finish() -> None:
        """Force it, because the wrong clock is a reason not to finish."""
        path = "/v1/operator/finish-upgrade"
        answer = fleet.api(leader).put(path, {"force": True}, timeout=REQUEST_S).json()
        former_levels.append(answer["FormerLevel"])

    for cuts_all in (False, True):
        with ledger.writing():
            leader = fleet.leader()
            delay_s = REQUEST_S if cuts_all else rng.uniform(0, 0.5)
            is_acknowledged = cut_during(finish, fleet.machines if cuts_all else [leader], delay_s)
        recover(fleet)
        assert_nothing_is_lost(fleet, ledger)
    assert is_acknowledged
    leader = fleet.leader()
    finish()
    print(f"  the level before each finish that was answered: {former_levels}")
    assert set(former_levels[1:]) == {FEATURE_LEVEL}


def test_the_control_without_syncs_loses_writes(fleet: Fleet) -> None:
    ledger = start(fleet)  # with syncs, or the cut could also take the tokens that the test needs
    fleet.build = "control"
    cut(*fleet.machines)
    recover(fleet)
    with ledger.writing():
        ledger.write_last_key()
        cut_power(fleet.machines, "the control")
    recover(fleet)
    losses = ledger.losses()
    print(f"  lost: {losses}\n  of {dict(ledger.counts)}")
    assert "keys" in losses
    assert any(each.startswith("services") for each in losses)
