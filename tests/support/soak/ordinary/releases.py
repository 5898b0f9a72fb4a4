"""A Redis server on each client runs under `appconfig exec`, and gets good and bad releases."""

import itertools
import random
import socket
import time

from support.platforms.client_packages import need
from support.soak.ordinary.cluster import CLIENTS, Cluster, wait

SECRET = "first"

_PORT = 6379
_APPLY = ("apply", "config", "-m=An edit")
#: The servers cannot tell whether an edit corrects a whole file, so they ask for `-force`.
_RESUME = ("resume", "-force", "cache")
_MANIFEST = "rollout: {bake: 20s}"

#: The exit statuses of `registry release`.
_SUCCESS = 0
_ERROR = 1
_ROLLED_BACK_OR_HELD = 3


class Disturbed(Exception):
    """An event has changed the outcome of a command, as the manual says that it may."""


class Releases:
    """Each release has a new value of `maxmemory`, which shows the release that Redis runs."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._values = itertools.count(50_000_000)
        self._steps = itertools.cycle((self._release_good, self._release_bad, self._roll_back))
        self._began_s = time.monotonic()
        self._file = cluster.root / "config/cache/redis.conf"
        self._file.parent.mkdir(parents=True)
        (cluster.root / "config/registry.yaml").write_text(_MANIFEST)
        #: The value that both servers must have, or None after a step that has not ended.
        self._served: int | None = self._edit()
        cluster.run("release", *_APPLY)
        cluster.run("release", "set", "cache", "-secret", f"password={SECRET}", "-now")
        for host in CLIENTS:
            address = cluster.addresses[host]
            flags = (f"-instance=cache-{host}", f"-address={address}", f"-port={_PORT}")
            files = ("-file=redis.conf=redis.conf", "-cache-dir=cache")
            redis = (need("redis-server"), "./redis.conf", "--bind", address, "--save", "")
            command = ("appconfig", "exec", "cache", "-register", *flags, *files, "--", *redis)
            cluster.keep_running(host, "exec", *command)
        self._wait_until_served(self._served)

    def step(self) -> None:
        self._began_s = time.monotonic()
        former, self._served = self._served, None
        try:
            if former is None:
                self._served = self._start_over()
            else:
                self._served = next(self._steps)(former)
        except Disturbed as reason:
            print(f"  a release was disturbed: {reason}", flush=True)
            self._cluster.counts["disturbed releases"] += 1

    def _release_good(self, _former: int) -> int:
        value = self._edit()
        self._release(_SUCCESS, *_APPLY)
        self._wait_until_served(value)
        self._cluster.counts["good releases"] += 1
        return value

    def _release_bad(self, former: int) -> int:
        """With the first line Redis exits, and with the second its check fails."""
        self._edit(self._rng.choice(("no-such-directive yes", f"port {_PORT + 1}")))
        self._release(_ROLLED_BACK_OR_HELD, *_APPLY)
        self._wait_until_served(former)
        self._edit(value=former)
        self._release(_SUCCESS, *_APPLY)
        self._cluster.counts["bad releases"] += 1
        return former

    def _roll_back(self, former: int) -> int:
        self._release_good(former)
        self._release(_SUCCESS, "rollback", "cache")
        self._wait_until_served(former)
        corrected = self._edit()
        self._release(_ROLLED_BACK_OR_HELD, *_APPLY)
        self._wait_until_served(former)
        self._release(_SUCCESS, *_RESUME)
        self._wait_until_served(corrected)
        self._cluster.counts["rollbacks with a resume"] += 1
        return corrected

    def _start_over(self) -> int:
        """Whatever state a step has left, new files and at most one `resume` are served."""
        value = self._edit()
        if self._release(_SUCCESS, *_APPLY, or_status=_ROLLED_BACK_OR_HELD) != _SUCCESS:
            self._release(_SUCCESS, *_RESUME)
        self._wait_until_served(value)
        return value

    def _edit(self, line: str = "", *, value: int | None = None) -> int:
        value = value or next(self._values)
        self._file.write_text(f"protected-mode no\nmaxmemory {value}\n{line}\n")
        return value

    def _release(self, status: int, *words: str, or_status: int | None = None) -> int:
        causes = self._cluster.causes
        began_s = time.monotonic()
        done = self._cluster.attempt("release", *words, at=CLIENTS[0])
        if done.returncode in (status, or_status):
            return done.returncode
        outcome = f"release {words[0]} exited with {done.returncode}: {done.stdout}"
        has_lost_a_canary = any(causes.since(self._began_s, "away", each) for each in CLIENTS)
        if has_lost_a_canary and done.returncode == _ROLLED_BACK_OR_HELD:
            raise Disturbed(outcome)
        if done.returncode == _ERROR and causes.since(began_s, "election"):
            raise Disturbed(outcome)
        raise AssertionError(outcome)

    def _wait_until_served(self, value: int) -> None:
        def assert_served() -> None:
            for host in CLIENTS:
                with socket.create_connection((self._cluster.addresses[host], _PORT), 10) as redis:
                    redis.sendall(b"CONFIG GET maxmemory\r\n")
                    answer = redis.recv(1000)
                assert str(value).encode() in answer, (host, value, answer)
            assert self._cluster.resolve(CLIENTS[0], "cache") == set(CLIENTS)

        wait(assert_served)
