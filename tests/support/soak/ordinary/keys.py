"""Keys are written through every agent, while watches, blocking queries and locks follow them."""

import base64
import itertools
import json
import random
import time

from registry.client import ApiError
from support.soak.ordinary.cluster import CLIENTS, HOSTS, REQUEST_ERRORS, Cluster, wait

#: The plugin `validator` judges this key, and the plugin `handler` follows it.
WATCHED = "orders/latest"
_REFUSAL = "is not a number"


class Ledger:
    """Writes ever new keys, each with its name as its value, and records those acknowledged."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._numbers = itertools.count()
        self.keys: list[str] = []

    def step(self) -> None:
        key = f"ledger/{next(self._numbers)}"
        writer, reader = self._rng.sample(HOSTS, 2)
        began_s = time.monotonic()
        try:
            assert self._cluster.api(writer).kv_put(key, key.encode())
            self.keys.append(key)
            self._cluster.counts["acknowledged writes"] += 1
            assert self._cluster.api(reader).kv_get(key) == key.encode(), f"{reader} lacks {key}"
        except REQUEST_ERRORS:
            causes = self._cluster.causes
            if not any(causes.explain_error(began_s, each) for each in (writer, reader)):
                raise

    def assert_nothing_is_lost(self) -> None:
        acknowledged = set(self.keys)
        rows = self._cluster.read(CLIENTS[0], "/v1/kv/ledger/", recurse=True, consistent=True)
        stored = {row["Key"] for row in rows if _value_of(row) == row["Key"]}
        assert not acknowledged - stored


def _value_of(row: dict[str, str]) -> str:
    return base64.b64decode(row["Value"]).decode()


class WatchedKey:
    """Changes a key in bursts. The last value of each burst must reach all who follow the key."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._value = 0
        self._indexes = dict.fromkeys(HOSTS, 0)
        self._queried: dict[str, str] = {}
        for host in CLIENTS:
            watch = {"type": "key", "key": WATCHED, "token": cluster.token}
            handlers = ({"args": ["sh", "-c", "cat >script.json"]}, {"save_to": "plugin.json"})
            watches = [watch | handler for handler in handlers]
            cluster.write_config(host, "key-watches.json", {"watches": watches})
            command = ("watch", "-type=key", f"-key={WATCHED}", "cat >command.json")
            cluster.keep_running(host, "watch", *command)

    def query(self, host: str) -> None:
        """One blocking query. Its wait exceeds `PATIENCE_S`, so a missed change is a finding."""
        began_s = time.monotonic()
        parameters = {"index": self._indexes[host], "wait": "10m", "raw": True}
        try:
            answer = self._cluster.api(host).get(f"/v1/kv/{WATCHED}", parameters, accept=(200, 404))
        except REQUEST_ERRORS:
            if not self._cluster.causes.explain_error(began_s, host):
                raise
            return
        self._indexes[host] = answer.index
        self._queried[host] = answer.text

    def step(self) -> None:
        for _ in range(self._rng.randint(1, 4)):
            wait(self.write_next)
        wait(self._assert_a_wrong_value_is_refused)
        wait(self._assert_all_have_the_last_value)
        self._cluster.counts["last changes that all watches got"] += 1

    def write_next(self) -> None:
        self._value += 1
        self._write(str(self._value))

    def _write(self, value: str) -> None:
        """An error without a cause is a RuntimeError, so that `wait` does not repeat the write."""
        host = self._rng.choice(HOSTS)
        began_s = time.monotonic()
        try:
            self._cluster.api(host).kv_put(WATCHED, value.encode())
        except REQUEST_ERRORS as error:
            if _REFUSAL in str(error) or self._cluster.causes.explain_error(began_s, host):
                raise
            raise RuntimeError(f"a write through {host} has failed") from error

    def _assert_a_wrong_value_is_refused(self) -> None:
        try:
            self._write("wrong")
        except ApiError as error:
            if _REFUSAL not in str(error):
                raise
        else:
            raise RuntimeError("the validator has let a wrong value pass")  # `wait` must not repeat

    def _assert_all_have_the_last_value(self) -> None:
        seen = {f"a blocking query at {host}": self._queried.get(host) for host in HOSTS}
        for host, name in itertools.product(CLIENTS, ("script", "plugin", "command")):
            row = json.loads((self._cluster.root / host / f"{name}.json").read_text() or "null")
            seen[f"the {name} on {host}"] = row and _value_of(row)
        late = {who: value for who, value in seen.items() if value != str(self._value)}
        assert not late, (self._value, late)


class HeldLock:
    """A program on a client that holds one lock for as long as its host is in the cluster."""

    def __init__(self, cluster: Cluster, host: str) -> None:
        self._cluster = cluster
        self._host = host
        self._path = f"/v1/kv/locks/{host}"
        self._session = ""
        self._last_held_s = time.monotonic()

    def step(self) -> None:
        began_s = time.monotonic()
        try:
            self._renew() if self._session else self._acquire()
        except REQUEST_ERRORS:
            if not self._cluster.causes.explain_error(began_s, self._host):
                raise

    def _acquire(self) -> None:
        api = self._cluster.api(self._host)
        began_s = time.monotonic()
        session = api.put("/v1/session/create", json_body={"TTL": "60s"}).json()["ID"]
        if api.put(self._path, {"acquire": session}).json():
            self._session = session
            self._last_held_s = began_s
            self._cluster.counts["long locks"] += 1

    def _renew(self) -> None:
        api = self._cluster.api(self._host)
        began_s = time.monotonic()
        api.put(f"/v1/session/renew/{self._session}", accept=(200, 404))
        if api.get(self._path).json()[0].get("Session") == self._session:
            self._last_held_s = began_s
            return
        self._session = ""
        has_cause = self._cluster.causes.since(self._last_held_s, "away", self._host)
        assert has_cause, f"the lock of {self._host} has vanished"


def wait_for_slice(cluster: Cluster, host: str) -> None:
    """Run a job under `registry lock`. The kernel's lock on a file shows whether it is alone."""
    began_s = time.monotonic()
    job = "echo STARTED; flock --nonblock job.lock sleep 10 || echo ANOTHER JOB RUNS"
    done = cluster.attempt("lock", "jobs/report", job, at=host)
    assert "ANOTHER JOB RUNS" not in done.stdout
    if not done.returncode:
        cluster.counts["jobs under a lock"] += 1
    elif "STARTED" in done.stdout:  # an election must not cost a lock
        assert cluster.causes.was_absent(began_s, host), done.stdout
    else:
        assert cluster.causes.explain_error(began_s, host), done.stdout
