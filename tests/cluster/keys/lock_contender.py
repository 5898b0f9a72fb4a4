"""A process that competes for a lock with others, started by test_lock.py.

`loop` takes the lock repeatedly with py-consul: a session, blocking reads, acquire, release.
`commands` runs `registry lock` repeatedly, with the same key. The holder of the lock appends two
lines to the journal, so two holders at a time would show in the order of the lines and in their
times. A process exits when a file named `stop` is beside the journal.
"""

import argparse
import json
import os
import random
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import consul
from consul.exceptions import ConsulException, NotFound

from registry.client_rules.locks import LOCK_FLAGS

PREFIX = "campaign"
KEY = f"{PREFIX}/.lock"
SESSION_TTL_SECONDS = 10
RENEW_SECONDS = 2.5
#: Minimum and maximum time to hold the lock.
HOLD_SECONDS = (0.005, 0.05)
REQUEST_SECONDS = 5.0
PAUSE_SECONDS = 0.1
#: With `--loses`, a process loses the lock in its second turn and in every tenth after that. Then
#: the lock delay blocks all processes for this long.
LOSING_EVERY = 10
LOCK_DELAY_SECONDS = 2
#: Time limit of one read of the key, including a wait of 0.1 s. Two of them must end well within
#: the lock delay.
LOOK_SECONDS = 0.4

#: Errors that requests may raise while servers are killed and restarted.
TROUBLE = (ConsulException, consul.std.requests.RequestException)


class Journal:
    """The journal of all processes. Each line is one atomic write to the end of the file."""

    def __init__(self, path: Path, who: str) -> None:
        self._stop = path.with_name("stop")
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        self._who = who

    def is_open(self) -> bool:
        return not self._stop.exists()

    def write(self, what: str, **facts: Any) -> None:
        line = {"who": self._who, "what": what, "time": time.monotonic(), **facts}
        os.write(self._file, json.dumps(line).encode() + b"\n")

    def hold(self, token: int) -> None:
        """Hold the lock for a short time. `token` is higher each time the lock is taken."""
        self.write("start", token=token)
        time.sleep(random.uniform(*HOLD_SECONDS))
        self.write("end", token=token)


def connect(address: str, seconds: float = REQUEST_SECONDS) -> consul.Consul:
    host, _, port = address.rpartition(":")
    return consul.Consul(host=host, port=int(port), connections_timeout=seconds)


class Contender:
    def __init__(self, address: str, journal: Journal, *, loses: bool) -> None:
        self._address = address
        self._journal = journal
        self._loses = loses
        self._turns = 0
        self._client = connect(address)
        self._renewing = connect(address)
        self._session = ""

    def run(self) -> None:
        threading.Thread(target=self._renew, daemon=True).start()
        while self._journal.is_open():
            try:
                self._need_session()
                if token := self._acquire():
                    self._hold(token)
            except TROUBLE:
                time.sleep(random.uniform(0, 2 * PAUSE_SECONDS))
        with suppress(*TROUBLE):
            self._client.session.destroy(self._session)

    def _need_session(self) -> None:
        if self._session:
            if self._client.session.info(self._session, consistency="consistent")[1]:
                return
            self._journal.write("lost")
        self._session = self._client.session.create(
            ttl=SESSION_TTL_SECONDS, lock_delay=LOCK_DELAY_SECONDS
        )

    def _renew(self) -> None:
        while True:
            with suppress(*TROUBLE, NotFound):
                if self._session:
                    self._renewing.session.renew(self._session)
            time.sleep(RENEW_SECONDS)

    def _acquire(self) -> int:
        """Wait for the lock and return its token, or 0 when the test is over."""
        index = None
        while self._journal.is_open():
            index, entry = self._read(index)
            if owner := (entry or {}).get("Session"):
                if owner == self._session:
                    return int(entry["ModifyIndex"])  # from an earlier try whose response was lost
                continue
            if not self._client.kv.put(KEY, "", acquire=self._session, flags=LOCK_FLAGS):
                # another process was faster, or the lock delay is active
                time.sleep(random.uniform(0, PAUSE_SECONDS))
            index = None
        return 0

    def _read(self, index: str | None) -> tuple[str, Any]:
        found: tuple[str, Any] = self._client.kv.get(
            KEY, index=index, wait="2s", consistency="consistent"
        )
        return found

    def _hold(self, token: int) -> None:
        self._turns += 1
        if self._loses and self._turns % LOSING_EVERY == 2:
            self._lose(token)
        else:
            self._journal.hold(token)
            self._release()

    def _lose(self, token: int) -> None:
        """Have another connection end the session, and stop when this process sees that, or gets no
        answer.

        The lock delay must ensure that no other process has started by then.
        """
        client = connect(self._address, LOOK_SECONDS)
        self._journal.write("start", token=token)
        session, self._session = self._session, ""
        ending = threading.Thread(target=self._end, args=(session, token))
        ending.start()
        index: str = str(token)
        owner: object = session
        with suppress(*TROUBLE):  # without an answer it must assume that the lock is lost
            while owner == session:
                index, entry = client.kv.get(KEY, index, wait="100ms", consistency="consistent")
                owner = (entry or {}).get("Session")
        self._journal.write("end", token=token)
        ending.join()

    def _end(self, session: str, token: int) -> None:
        client = connect(self._address)
        ended = False
        self._journal.write("ending", token=token)
        while not ended:
            with suppress(*TROUBLE):
                ended = client.session.destroy(session)

    def _release(self) -> None:
        """Release the lock. Retry after an error, since it may still be held."""
        while True:
            try:
                self._client.kv.put(KEY, "", release=self._session, flags=LOCK_FLAGS)
                return
            except TROUBLE:
                time.sleep(PAUSE_SECONDS)


def run_commands(address: str, journal_path: Path, who: str) -> None:
    lock = [sys.executable, "-m", "registry", "lock", f"-http-addr={address}"]
    hold = [sys.executable, __file__, "hold", address, str(journal_path), who]
    while Journal(journal_path, who).is_open():
        # A failure of the command (no leader, a lost lock) is acceptable: only the journal counts.
        subprocess.run(
            [*lock, "-timeout=3s", "-monitor-retry=5", PREFIX, *hold],
            stdin=subprocess.DEVNULL,
            check=False,
            timeout=60,
        )


def hold_for_command(address: str, journal: Journal) -> None:
    """The program that `registry lock` runs.

    It does not know its session, only that it holds the lock.
    """
    while True:
        with suppress(*TROUBLE):
            _, entry = connect(address).kv.get(KEY, consistency="consistent")
            break
        time.sleep(PAUSE_SECONDS)
    assert entry, "the lock is held, and its key does not exist"
    assert entry.get("Session"), "the lock has no session"
    journal.hold(entry["ModifyIndex"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=["loop", "commands", "hold"])
    parser.add_argument("address", help="host:port of the agent")
    parser.add_argument("journal", type=Path)
    parser.add_argument("who")
    parser.add_argument(
        "--loses", action="store_true", help="lose the session in some turns of a loop"
    )
    given = parser.parse_args()
    journal = Journal(given.journal, given.who)
    if given.kind == "loop":
        Contender(given.address, journal, loses=given.loses).run()
    elif given.kind == "commands":
        run_commands(given.address, given.journal, given.who)
    else:
        hold_for_command(given.address, journal)


if __name__ == "__main__":
    main()
