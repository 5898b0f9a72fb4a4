"""Service files with script checks are edited and broken, while DNS is asked at every agent."""

import json
import random
import threading
import time
from collections.abc import Mapping

from support.soak.ordinary.cluster import CLIENTS, HOSTS, REQUEST_ERRORS, Cluster, wait


class ServiceFile:
    """The file of the service `site` on a client. Its check fails while the file `ill` exists."""

    def __init__(self, cluster: Cluster, host: str, rng: random.Random) -> None:
        self._cluster = cluster
        self._host = host
        self._rng = rng
        self._version = 0
        #: Held while the file is faulty: an agent with an empty disk would refuse to start.
        self.broken = threading.Lock()
        self._write()
        watch = {"type": "service", "service": "site", "args": ["sh", "-c", "cat >site.json"]}
        cluster.write_config(host, "site-watch.json", {"watches": [_with_token(cluster, watch)]})

    def step(self) -> None:
        self._rng.choice((self._edit, self._edit, self._break, self._fail))()

    def _write(self) -> None:
        self._version += 1
        check = {"args": ["sh", "-c", "test ! -e ill || exit 2"], "interval": "2s"}
        service = {"name": "site", "meta": {"version": str(self._version)}, "check": check}
        content = {"service": _with_token(self._cluster, service)}
        self._cluster.write_config(self._host, "site.json", content)

    def _assert_is_listed(self, instances: list[dict[str, dict[str, object]]]) -> None:
        own = [each["Service"]["Meta"] for each in instances if each["Node"]["Node"] == self._host]
        assert own == [{"version": str(self._version)}], (self._host, self._version, own)

    def _assert_watches_have_it(self) -> None:
        for host in CLIENTS:
            text = (self._cluster.root / host / "site.json").read_text()
            assert text, f"the handler on {host} is writing"
            self._assert_is_listed(json.loads(text))

    def _edit(self) -> None:
        self._write()
        wait(self._assert_watches_have_it)
        self._cluster.counts["edits of service files"] += 1

    def _break(self) -> None:
        def assert_status_names_the_file() -> None:
            said = self._cluster.attempt("status").stdout
            assert any(self._host in line and "site.json" in line for line in said.split("\n")), (
                said
            )

        with self.broken:
            self._cluster.write_config(self._host, "site.json", '{"service": {"prot": 80')
            try:
                wait(assert_status_names_the_file, pause_s=3)
                wait(self._assert_watches_have_it)  # the last good version stays
            finally:
                self._write()
        self._cluster.counts["broken service files"] += 1

    def _fail(self) -> None:
        flag = self._cluster.root / self._host / "ill"
        with self._cluster.causes.during("failing", self._host):
            flag.touch()
            try:
                wait(lambda: assert_in_dns(self._cluster, "site", self._host, is_listed=False))
            finally:
                flag.unlink()
            wait(lambda: assert_in_dns(self._cluster, "site", self._host))
        self._cluster.counts["failed script checks"] += 1


def _with_token(cluster: Cluster, definition: Mapping[str, object]) -> dict[str, object]:
    return {**definition, "token": cluster.token}


def assert_in_dns(cluster: Cluster, service: str, host: str, *, is_listed: bool = True) -> None:
    """Ask every agent whether it lists the host's instance."""
    for asked in HOSTS:
        assert (host in cluster.resolve(asked, service)) == is_listed, (service, host, asked)


def look_up(cluster: Cluster) -> None:
    """Each agent's DNS has each running instance of `site`."""
    causes = cluster.causes
    for asked in HOSTS:
        began_s = time.monotonic()
        try:
            listed = cluster.resolve(asked, "site")
        except REQUEST_ERRORS:
            if not causes.since(began_s, "down", asked):
                raise
            continue
        for host in set(CLIENTS) - listed:
            has_cause = causes.since(began_s, "away", host) or causes.since(
                began_s, "failing", host
            )
            assert has_cause, f"the DNS of {asked} lacks the instance on {host}"
        cluster.counts["DNS answers"] += 1
