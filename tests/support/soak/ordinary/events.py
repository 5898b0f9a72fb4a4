"""What an operator does, or suffers, in an ordinary month.

The first server and the first client are never stopped, because a restart would hide a leak. For
the same reason, that server is made the leader again after each killed one.
"""

import random
import shutil
import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from functools import partial

from support.soak.ordinary.cluster import CLIENTS, SERVERS, Cluster, wait
from support.soak.ordinary.libraries import assert_checks_pass
from support.soak.ordinary.releases import SECRET
from support.soak.ordinary.services import assert_in_dns

#: The client that is restarted and replaced.
CLIENT = CLIENTS[1]


def wait_until_ready(cluster: Cluster, host: str) -> None:
    wait(lambda: cluster.api(host).get("/v1/status/ready"))
    wait(lambda: cluster.resolve(host, "consul"))


def wait_for_instances(cluster: Cluster, host: str) -> None:
    wait(lambda: assert_checks_pass(cluster, host))
    for service in ("site", "cache"):
        wait(partial(assert_in_dns, cluster, service, host))


class Events:
    """`files_are_valid` is entered for as long as the files of `CLIENT` must not be broken."""

    def __init__(
        self, cluster: Cluster, rng: random.Random, files_are_valid: AbstractContextManager[object]
    ) -> None:
        self._cluster = cluster
        self._rng = rng
        self._files_are_valid = files_are_valid

    def __iter__(self) -> Iterator[Callable[[], None]]:
        """Yield all events in a random order, again and again."""
        events = [
            *(self.restart_a_server, self.restart_a_client, self.kill_the_leader),
            *(self.return_with_an_empty_disk, self.back_up),
            *(self.rotate_the_gossip_key, self.rotate_the_secrets_key),
        ]
        while True:
            yield from self._rng.sample(events, len(events))

    def _restart(self, host: str, number: signal.Signals) -> None:
        with self._cluster.causes.during("down", host):
            self._cluster.stop(host, number)
            self._cluster.start(host)
            wait_until_ready(self._cluster, host)

    def restart_a_server(self) -> None:
        host = self._rng.choice(SERVERS[1:])
        self._cluster.repeat("operator", "ok-to-stop", host)
        # A request that this server is forwarding may fail, also if it is not the leader.
        with self._cluster.causes.during("election"):
            self._restart(host, signal.SIGUSR2)

    def restart_a_client(self) -> None:
        self._restart(CLIENT, signal.SIGUSR2)

    def kill_the_leader(self) -> None:
        with self._cluster.causes.during("election"):
            victim = self._rng.choice(SERVERS[1:])
            wait(lambda: self._elect(victim), pause_s=3)
            self._restart(victim, signal.SIGKILL)
            wait(lambda: self._elect(SERVERS[0]), pause_s=3)

    def _elect(self, host: str) -> None:
        peers = self._cluster.api(SERVERS[0], as_admin=True).get("/v1/operator/raft/configuration")
        (peer,) = (each for each in peers.json()["Servers"] if each["Node"] == host)
        if not peer["Leader"]:
            self._cluster.run("operator", "raft", "transfer-leader", f"-id={peer['ID']}")

    def return_with_an_empty_disk(self) -> None:
        cluster = self._cluster
        with cluster.causes.during("away", CLIENT):
            with self._files_are_valid, cluster.causes.during("down", CLIENT):
                cluster.stop(CLIENT, signal.SIGTERM)
                shutil.rmtree(cluster.data_dir(CLIENT))
                cluster.start(CLIENT)
                wait_until_ready(cluster, CLIENT)
            wait_for_instances(cluster, CLIENT)

    def back_up(self) -> None:
        self._cluster.run("snapshot", "save", "backup.snap", at=CLIENTS[0])

    def rotate_the_gossip_key(self) -> None:
        self._cluster.run("rotate", "gossip")

    def rotate_the_secrets_key(self) -> None:
        self._cluster.run("rotate", "secrets")
        assert self._cluster.read(SERVERS[0], "/v1/appconfig/cache")["password"] == SECRET
