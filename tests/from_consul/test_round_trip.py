"""A fleet with Patroni moves to the registry, back to Consul, and over again, under load.

    export REGISTRY_TEST_CONSUL=… REGISTRY_TEST_PATRONI=…
    make campaign NAME=from-consul ARGS='-k round_trip'

Consul and Patroni have their default timing. Only what the applications see is judged.
"""

import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from support.from_consul.consul import consul_version, the_consul
from support.from_consul.consul_fleet import APP_TOKEN, Fleet, wait_for_acls
from support.from_consul.patroni import Database, the_patroni
from support.from_consul.ways import InPlace
from support.loads.fleet_load import FleetLoad, HeldLock, eventually
from support.loads.fleet_readers import SERVICE, FleetReaders

pytestmark = [
    pytest.mark.campaign,
    pytest.mark.usefixtures("consul_installed"),
    pytest.mark.slow,
    pytest.mark.timeout(900),
]


with_and_without_kills = pytest.mark.parametrize("kills", [False, True], ids=["plain", "killed"])
three_and_single = pytest.mark.parametrize("servers", [3, 1], ids=["three", "single"])


@dataclass
class Applications:
    fleet: Fleet
    load: FleetLoad
    lock: HeldLock
    readers: FleetReaders
    database: Database

    def failures(self) -> list[str]:
        parts = self.database, self.lock, self.readers, self.load
        return [failure for part in parts for failure in part.failures()]

    def survive(self, name: str, step: Callable[[], None]) -> None:
        """Take a step, print its pauses, and assert that all are served and nothing is lost."""
        self.load.phase = name
        began = time.monotonic()
        print(f"{time.strftime('%X')} {name}")
        step()
        self.load.wait_until_served()
        served = time.monotonic()
        self.readers.wait_until_served()
        lag_s = time.monotonic() - served
        self.database.wait_until_served()
        self.fleet.wait_until_resolved()
        print(
            f"  {name}: writes paused {self.load.longest_pause_s(began):.1f} s; "
            f"readers current after {lag_s:.1f} s; {self.database.summary(began)}"
        )
        assert self._highest_index() < 2**31, "some clients keep an index in a signed int"
        failures = self.failures()
        assert not failures, "\n".join(failures[:30])

    def _highest_index(self) -> int:
        paths = (
            "/v1/catalog/nodes",
            "/v1/catalog/services",
            "/v1/health/state/any",
            "/v1/session/list",
        )
        client = self.fleet.hosts[0].client
        keys = client.get("/v1/kv/", {"keys": True, "separator": "/"})
        return max(keys.index, *(client.get(path).index for path in paths))

    def change(self) -> None:
        """Make the changes that an outdated state would undo."""
        wait_for_acls([*self.fleet.hosts, *self.fleet.old.servers])  # ours have the same addresses
        self.readers.replace_token()
        self.database.switch_over()

    def finish(self) -> None:
        print(self.load.summary())
        self.lock.release()


@contextmanager
def running(fleet: Fleet) -> Iterator[Applications]:
    print(f"\n{the_consul().version()}, {the_patroni()}")
    for agent in fleet.old.agents if consul_version() >= (1, 10) else ():
        agent.write_config("remedy.json", {"use_streaming_backend": False})  # for the way back
    with fleet, fleet.under_load() as (load, lock):
        hosts = list(fleet.hosts)
        with (
            FleetReaders(hosts, APP_TOKEN).running(fleet.kill) as readers,
            Database(hosts if len(hosts) > 1 else hosts * 2, APP_TOKEN).running() as database,
        ):
            yield Applications(fleet, load, lock, readers, database)


@with_and_without_kills
@three_and_single
def test_servers_with_clients(tmp_path: Path, servers: int, kills: bool) -> None:
    fleet = Fleet(tmp_path, servers=servers, clients=2)
    way = InPlace(fleet, kills=kills)
    with running(fleet) as applications:
        applications.survive("over", way.over)
        applications.survive("client over", lambda: fleet.replace_client(0))
        applications.survive("switchover", applications.change)
        for service in "web", "api":  # a Consul that starts has not run their checks yet
            applications.load.excused["client back", service] = fleet.clients[0].address
        applications.survive("client back", lambda: way.client_back(0))
        applications.survive("back", way.back)
        applications.survive("switchover on Consul", applications.change)
        applications.survive("over again", way.over)
        applications.survive("client over again", lambda: fleet.replace_client(0))
        applications.finish()


@with_and_without_kills
@three_and_single
def test_servers_without_clients(tmp_path: Path, servers: int, kills: bool) -> None:
    fleet = Fleet(tmp_path, servers=servers, clients=0)
    with running(fleet) as applications:
        way = InPlace(fleet, kills=kills)
        applications.survive("over", way.over)
        applications.survive("switchover", applications.change)
        applications.survive("back", way.back)
        applications.survive("switchover on Consul", applications.change)
        applications.survive("over again", way.over)
        applications.finish()


def test_a_restart_of_consul_alone_gives_empty_lists_if_it_streams(tmp_path: Path) -> None:
    with Fleet(tmp_path, servers=1, clients=0) as fleet, fleet.under_load():
        (consul,) = fleet.hosts
        with FleetReaders([consul], APP_TOKEN).running(fleet.kill) as readers:
            consul.kill()
            consul.start()
            assert ("got 0 instances" in str(readers.failures())) == (consul_version() >= (1, 10))


def test_each_harm_is_noticed(tmp_path: Path) -> None:
    """Going back to an outdated directory of Consul does the harm that the others must not find."""
    fleet = Fleet(tmp_path, servers=1, clients=0)
    (consul,), outdated = fleet.hosts, tmp_path / "outdated"
    with running(fleet) as applications:
        shutil.copytree(consul.data_dir / "raft", outdated)
        applications.survive("switchover", applications.change)
        # Which Patroni acts first on the old leader key is chance. Here the primary is late.
        applications.database.primary().process.send_signal(signal.SIGSTOP)
        consul.kill()
        shutil.rmtree(consul.data_dir / "raft")
        outdated.rename(consul.data_dir / "raft")
        consul.start()

        def notices(harm: str, found: Callable[[], list[str]] = applications.failures) -> None:
            print(eventually(lambda: [each for each in found() if harm in each], harm)[0])

        applications.readers.change()
        eventually(lambda: len(applications.readers.behind()) < 3, "a reader without an old index")
        notices("the watcher", applications.readers.behind)
        for harm in "is lost", "is back", "revoked token works", "two primaries", "rows are lost":
            notices(harm)
        consul.client.put(f"/v1/agent/service/deregister/{SERVICE}")
        notices("got 0 instances")
