"""A fleet with Patroni moves to the registry, back to Consul, and over again, under load.

    export REGISTRY_TEST_CONSUL=… REGISTRY_TEST_PATRONI=…
    make campaign NAME=from-consul ARGS='-k round_trip'

Consul and Patroni have their default timing. Only what the applications see is judged.
"""

from __future__ import annotations

import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from support.agents.commands import command
from support.from_consul.consul import MASTER_TOKEN, consul_version, the_consul
from support.from_consul.consul_fleet import APP_TOKEN, Fleet
from support.from_consul.patroni import Database, the_patroni
from support.from_consul.ways import Beside, InPlace
from support.loads.fleet_load import FleetLoad, HeldLock, eventually
from support.loads.fleet_readers import SERVICE, FleetReaders

pytestmark = [pytest.mark.campaign, pytest.mark.slow, pytest.mark.timeout(900)]

_ALIVE_OR_LEAVING = (1, 2)

with_and_without_kills = pytest.mark.parametrize("kills", [False, True], ids=["plain", "killed"])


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
        self.load.phase, began = name, time.monotonic()
        print(f"{time.strftime('%X')} {name}")
        step()
        if name.startswith("over"):
            # Consul's servers are killed. A registration that meets one is repeated after minutes.
            eventually(self._are_stopped_servers_dropped, "gossip drops the stopped servers")
        else:
            assert self._are_stopped_servers_dropped()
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
        failures = self.failures()
        assert not failures, "\n".join(failures[:30])

    def _are_stopped_servers_dropped(self) -> bool:
        fleet = self.fleet
        stopped = {e.name for e in (*fleet.old.servers, *fleet.new.servers) if not e.is_running}
        return not any(
            member["Name"] in stopped and member["Status"] in _ALIVE_OR_LEAVING
            for client in fleet.clients
            for member in client.client.get("/v1/agent/members").json()
        )

    def change(self) -> None:
        """Make the changes that an outdated state would undo."""
        eventually(  # Consul 1.8 is in that mode after each start, a follower beyond the election
            lambda: all(each.client.get("/v1/acl/policies").json() for each in self.fleet.hosts),
            "the end of the legacy mode of ACLs",
        )
        self.readers.replace_token()
        self.database.switch_over()

    def finish(self) -> None:
        print(self.load.summary())
        self.lock.release()


@contextmanager
def running(fleet: Fleet, *, is_patient: bool) -> Iterator[Applications]:
    print(f"\n{the_consul().version()}, {the_patroni()}")
    with fleet, fleet.under_load(is_patient=is_patient) as (load, lock):
        hosts = list(fleet.hosts)
        with (
            FleetReaders(hosts, APP_TOKEN).running(fleet.kill) as readers,
            Database(hosts if len(hosts) > 1 else hosts * 2, APP_TOKEN).running() as database,
        ):
            yield Applications(fleet, load, lock, readers, database)


@with_and_without_kills
def test_servers_with_clients(tmp_path: Path, kills: bool) -> None:
    fleet = Fleet(tmp_path, clients=2)
    way = Beside(fleet, kills=kills)
    with running(fleet, is_patient=kills) as applications:
        applications.survive("over", way.over)
        applications.survive("client over", lambda: fleet.replace_client(0))
        applications.survive("switchover", applications.change)
        for service in "web", "api":  # a Consul that starts has not run their checks yet
            applications.load.excused["client back", service] = fleet.clients[0].address
        applications.survive("client back", lambda: way.client_back(0))
        applications.survive("back", way.back)
        assert not applications.load.dns["back", "SERVFAIL"]
        applications.survive("switchover on Consul", applications.change)
        applications.survive("over again", way.over)
        applications.survive("client over again", lambda: fleet.replace_client(0))
        applications.finish()


@with_and_without_kills
@pytest.mark.parametrize("servers", [3, 1], ids=["three", "single"])
def test_servers_in_place(tmp_path: Path, servers: int, kills: bool) -> None:
    fleet = Fleet(tmp_path, servers=servers, clients=0, new=0)
    with running(fleet, is_patient=True) as applications:
        way = InPlace(fleet, kills=kills)
        for server in fleet.old.servers if consul_version() >= (1, 10) else ():
            server.write_config("remedy.json", {"use_streaming_backend": False})  # for the way back
        applications.survive("over", way.over)
        applications.survive("switchover", applications.change)
        applications.survive("back", way.back)
        applications.survive("switchover on Consul", applications.change)
        applications.survive("over again", way.over)
        applications.finish()


@pytest.mark.parametrize("restarts", [False, True])
def test_servers_return_to_the_pool_at_an_abort(tmp_path: Path, restarts: bool) -> None:
    with Fleet(tmp_path, clients=1) as fleet:
        way, ours, client = Beside(fleet), fleet.new.servers, fleet.clients[0].client
        way.over()
        way.start_fresh(fleet.old)
        token, url = f"-token={MASTER_TOKEN}", fleet.old.servers[0].http_address
        for _ in range(2):
            run = "to-consul", "run", token, "-stop-command=false", url
            assert "stop command" in command(ours[0], *run, status=1)
        for server in fleet.old.servers:
            server.kill()
        if restarts:
            for server in ours:
                server.kill()
            fleet.new.start(wait=False)
            for server in ours:
                eventually(partial(server.client.get, "/v1/operator/freeze"), "a leader")
        command(ours[0], "to-consul", "abort", token, "-force")
        eventually(partial(client.kv_put, "a", b""), "a write")
        healthy = partial(client.get, "/v1/health/service/consul", {"passing": True})
        eventually(lambda: len(healthy().json()) == len(ours), "all servers")
        assert len(ours[0].client.get("/v1/status/peers").json()) == len(ours)


def test_a_restart_of_consul_alone_gives_empty_lists_if_it_streams(tmp_path: Path) -> None:
    with Fleet(tmp_path, servers=1, clients=0, new=0) as fleet, fleet.under_load():
        (consul,) = fleet.hosts
        with FleetReaders([consul], APP_TOKEN).running(fleet.kill) as readers:
            consul.kill()
            consul.start()
            assert ("got 0 instances" in str(readers.failures())) == (consul_version() >= (1, 10))


def test_each_harm_is_noticed(tmp_path: Path) -> None:
    """Going back to an outdated directory of Consul does the harm that the others must not find."""
    fleet = Fleet(tmp_path, servers=1, clients=0, new=0)
    (consul,), outdated = fleet.hosts, tmp_path / "outdated"
    with running(fleet, is_patient=True) as applications:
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
