"""With any damaged file, an agent serves the right data, or refuses to start and destroys nothing.

The image of a running agent's directory is what `kill -9` leaves. The server is the only voter, so
it starts at once with a copied directory. `test_remedies.py` has the members of a cluster.
"""

import random
import shutil
from asyncio import to_thread
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest

from damage.content import KEYS, ROTATED_KEY, Operator
from damage.files import (
    CHECK_STATE,
    DAMAGES,
    DISPENSABLE,
    NEEDED,
    RESET_BY_DELETING,
    ROUNDS,
    Image,
    damage,
    image_of,
    kind_of,
    validate_message,
)
from registry.config.data_dir import LAYOUT_FILE
from registry.errors import Corrupt
from registry.raft.messages import SnapshotMeta
from registry.raft.shell.disk import DiskLog
from registry.raft.shell.snapshots import FileSnapshots, write_snapshot
from registry.server.skipped_entries import log_failure
from registry.state.machine import StateMachine
from registry.storage.rocks import RocksStore
from registry.testing.agent_cluster import loopback_address
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES
from support.access.authorities import VERIFY, FileAuthority
from support.access.secure_agents import member
from support.runs.seeds import seed_from
from support.timing.waiting import until


class Victim:
    """One agent, the images of its directory, and the answers that it must give."""

    def __init__(self, data_dir: Path, keys: dict[str, Any]) -> None:
        self.data_dir = data_dir
        host = loopback_address()
        ports = dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES), host), strict=True))
        self.keys = KEYS | keys | {"ports": ports, "bind_addr": host, "client_addr": host}
        self.gossip_address = f"{host}:{ports['serf_lan']}"
        self.operator = Operator(f"{host}:{ports['http']}", data_dir)
        self.images: dict[str, Image] = {}
        self.expected: dict[str, Any] = {}

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with member(self.data_dir, self.keys, None):
            yield

    async def take_images(self) -> None:
        async with self.running():
            await to_thread(self.operator.write_keys, self.data_dir.name)
            await to_thread(self.operator.fill_agent)
            await until((self.data_dir / "serf" / "local.snapshot").exists)
            if "server" not in self.keys:
                await until((self.data_dir / "cluster-id.crc").exists)
                # The file `views` needs a view.
                await to_thread(self.operator.api.get, "/v1/health/service/web", {"cached": ""})
            self.expected = await to_thread(self.operator.everything)
            self.images["killed"] = image_of(self.data_dir)
        self.images["stopped"] = image_of(self.data_dir)

    def put_back(self, state: str) -> None:
        shutil.rmtree(self.data_dir)
        for name, raw in self.images[state].items():
            (self.data_dir / name).parent.mkdir(parents=True, exist_ok=True)
            (self.data_dir / name).write_bytes(raw)

    async def outcome(self, name: str) -> str:
        """Start the agent, whose file `name` is damaged."""
        before = image_of(self.data_dir)
        if "server" not in self.keys and kind_of(name) in NEEDED and before.get(name) == b"":
            async with self.running():
                await to_thread(self.operator.wait)
            return "starts without it"
        try:
            async with self.running():
                found = await to_thread(self.operator.everything)
        except (Corrupt, ExceptionGroup) as raised:
            # The fixture's task group wraps the error once.
            (error,) = getattr(raised, "exceptions", [raised])
            if not isinstance(error, Corrupt) or kind_of(name) not in NEEDED:
                raise
            validate_message(str(error), self.data_dir / name)
            changed = dict(before.items() - image_of(self.data_dir).items())
            lost = {each for each in changed if kind_of(each) in NEEDED}
            if not name.startswith("store/"):  # an intact store changes when it is opened
                lost = {each for each in lost if not each.startswith("store/")}
            assert not lost
            return "refused"
        if kind_of(name) == CHECK_STATE and found != self.expected:
            # As after a crash that loses the last report.
            check = self.expected["agent/checks"]["service:web"]
            unknown = {"service:web": check | {"Status": "critical", "Output": ""}}
            assert found == self.expected | {"agent/checks": unknown}
            return "check is critical"
        assert found == self.expected
        return "right data"


def begin_installation(data_dir: Path) -> None:
    """Leave the directory as a crash does during the installation of a snapshot."""
    with closing(RocksStore.open(data_dir / "store")) as store, closing(store.snapshot()) as view:
        log = DiskLog(store)
        machine = StateMachine(store, report=log_failure)
        index = machine.applied_index
        meta = SnapshotMeta(f"1-{index}-ab", index, log.term(index) or 0, log.configuration)
        snapshots = FileSnapshots(data_dir / "raft" / "snapshots")
        log.begin_install(write_snapshot(snapshots, meta, machine.dump(view)))
        store.sync()


def cases(victim: Victim, rng: random.Random) -> Iterator[tuple[str, str, str]]:
    """Yield the image, the file and the damage of each case."""
    by_kind = defaultdict(list)
    for state, image in victim.images.items():
        for name in image:
            if state != "installing" or name.startswith("raft/snapshots/"):
                by_kind[kind_of(name)].append((state, name))
    for kind, files in by_kind.items():
        # A reset needs the other members of a cluster, so `test_remedies.py` has it.
        undeleted = (*RESET_BY_DELETING, LAYOUT_FILE)
        damages = [how for how in DAMAGES if how != "delete" or kind not in undeleted]
        if ROUNDS:
            yield from ((*file, how) for file in files for how in damages)
            more = ("flip", "flip", "cut") * ROUNDS
            yield from ((*rng.choice(files), how) for how in more)
        elif ("server" in victim.keys) != kind.startswith(
            ("node-id", "cluster-id", "auto_encrypt/", "views")
        ):
            with_data = [(state, name) for state, name in files if victim.images[state][name]]
            chosen = damages if kind in NEEDED else [rng.choice(damages)]
            yield from ((*rng.choice(with_data or files), how) for how in chosen)


async def survives_a_power_failure(client: Victim) -> None:
    for keeps_size, keeps_checksums in ((True, True), (True, False), (False, True)):
        client.put_back("killed")
        notes = dict.fromkeys(("last-servers", "handled-events"), b"[]")
        for name, raw in (notes | client.images["stopped"] | client.images["killed"]).items():
            if not (keeps_checksums and name.endswith(".crc")):
                (client.data_dir / name).write_bytes(bytes(len(raw) * keeps_size))
        async with client.running():
            await to_thread(client.operator.fill_agent)


@pytest.mark.slow
async def test_every_kind_of_file(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    seed = seed_from("REGISTRY_DAMAGE_SEED")
    print(f"REGISTRY_DAMAGE_SEED={seed}")
    rng = random.Random(seed)
    table: dict[str, Counter[str]] = defaultdict(Counter)

    async def try_all(victim: Victim) -> None:
        for state, name, how in cases(victim, rng):
            victim.put_back(state)
            at = damage(victim.data_dir / name, how, rng)
            caplog.clear()
            try:
                table[kind_of(name)][await victim.outcome(name)] += 1
                assert "Traceback" not in caplog.text
            except BaseException as error:
                error.add_note(f"{state} {victim.data_dir.name}: {how} {name} at {at}")
                raise

    authority = FileAuthority(tmp_path / "tls")
    role = {"server": True, "bootstrap": True, "auto_encrypt": {"allow_tls": True}}
    tls = authority.issue(minutes=600) | VERIFY
    server = Victim(tmp_path / "server", role | tls)
    async with server.running():
        await to_thread(server.operator.fill_cluster)
    await server.take_images()
    begin_installation(server.data_dir)
    server.images["installing"] = image_of(server.data_dir)
    await try_all(server)

    server.put_back("stopped")
    joining = {"start_join": [server.gossip_address], "encrypt": ROTATED_KEY}
    tls = {"ca_file": str(authority.file), "auto_encrypt": {"tls": True}}
    client = Victim(tmp_path / "client", joining | tls)
    async with server.running():
        await client.take_images()
        await try_all(client)
        await survives_a_power_failure(client)

    for kind, outcomes in sorted(table.items()):
        print(f"{kind:30}", ", ".join(f"{count} {name}" for name, count in outcomes.items()))
    assert set(table) == {*NEEDED, *DISPENSABLE}
    assert all(table[kind]["refused"] for kind in NEEDED)
