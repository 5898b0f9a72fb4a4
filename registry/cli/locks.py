"""A lock and a semaphore in the KV store, with the same format as other Consul clients.

A lock is one key, `PREFIX/.lock`, that is acquired with a session. A semaphore has the same key,
containing a JSON list of holders that is changed by check-and-set. Each contender also has a key
with its session. A holder whose key has lost its session counts as dead, and its place is free
after the lock delay of that key. The flags of the key distinguish locks and semaphores. Source:
Consul's guides on leader election and semaphores.
"""

import base64
import json
import posixpath
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, override

from registry.cli.command import fails_as
from registry.client import ApiError, Client, Response, key_path
from registry.client_rules.locks import (
    DEFAULT_TTL_S,
    KEY_NAME,
    LOCK_FLAGS,
    SEMAPHORE_FLAGS,
    LockTimes,
)
from registry.errors import RegistryError, Rejected, Unavailable
from registry.programs.guardian import now

#: The longest wait of one blocking read.
WAIT_SECONDS = 15.0
#: Added to the wait of a blocking read to get the request's timeout.
SLACK_SECONDS = 10.0
#: The timeout for destroying a session, which otherwise expires.
DESTROY_SECONDS = 5.0

TIMES = LockTimes(DEFAULT_TTL_S)


class SessionEnded(Unavailable):
    """The session has expired or was destroyed. A new session can try again."""

    def __init__(self) -> None:
        super().__init__("the session has ended")


class Lease:
    """Renews a session, and tracks its earliest possible expiry on the local clock.

    The servers count the TTL from a moment after we have sent the request. So the session lasts for
    one TTL from the sending of the last request that succeeded.
    """

    def __init__(self, client: Client, fields: dict[str, Any]) -> None:
        self.session_id = ""
        #: The earliest expiry, on the clock `guardian.now`.
        self.valid_until = 0.0
        self._client = client
        self._fields = fields
        self._on_renewal: Callable[[float], None] | None = None
        self._changed = threading.Condition()
        self._is_over = False

    def create_session(self) -> None:
        """Create the first session, or replace one that has ended. Raises `RegistryError`."""
        body = {**self._fields, "TTL": f"{TIMES.ttl_s:g}s"}
        sent_at = now()
        created = self._client.put("/v1/session/create", json_body=body).json()
        with self._changed:
            self.session_id, self.valid_until = created["ID"], sent_at + TIMES.ttl_s

    def follow(self, on_renewal: Callable[[float], None]) -> None:
        """Switch to frequent renewals.

        Call `on_renewal(valid_until)` now and after each renewal.
        """
        with self._changed:
            self._on_renewal = on_renewal
            on_renewal(self.valid_until)
            self._changed.notify()

    def renew(self) -> None:
        """Renew the session once. Raises `SessionEnded` or another `RegistryError`."""
        sent_at = now()
        path = f"/v1/session/renew/{self.session_id}"
        if self._client.put(path, accept=(200, 404), timeout=TIMES.ttl_s).status == 404:
            raise SessionEnded
        with self._changed:
            self.valid_until = max(self.valid_until, sent_at + TIMES.ttl_s)
            if self._on_renewal:
                self._on_renewal(self.valid_until)

    def _try_to_renew(self) -> None:
        with suppress(RegistryError):
            self.renew()

    def keep_alive(self) -> None:
        """Renew the session periodically until `close`.

        Each renewal has its own thread, so that a request that hangs does not delay the next.
        """
        with self._changed:
            while not self._is_over:
                if not self._changed.wait(
                    TIMES.holder_renewal_s if self._on_renewal else TIMES.waiter_renewal_s
                ):
                    threading.Thread(target=self._try_to_renew, daemon=True).start()

    def close(self) -> None:
        """Stop renewing, and try to destroy the session."""
        with self._changed:
            self._is_over = True
            self._changed.notify()
        with suppress(RegistryError):
            self._client.put(f"/v1/session/destroy/{self.session_id}", timeout=DESTROY_SECONDS)


@contextmanager
def live_session(client: Client, fields: dict[str, Any], failure: str) -> Iterator[Lease]:
    """Create a session, renew it during the block, then destroy it.

    Raises `CommandError` that starts with `failure`.
    """
    lease = Lease(client, fields)
    with fails_as(failure):
        lease.create_session()
    try:
        threading.Thread(target=lease.keep_alive, daemon=True).start()
        yield lease
    finally:
        lease.close()


class Holder(ABC):
    """One contender for a lock. Call `acquire`, then always `release`, then `clean_up`."""

    def __init__(self, client: Client, prefix: str, session_id: str) -> None:
        self._client = client
        self._session_id = session_id
        self.key = _below(prefix, KEY_NAME)

    @abstractmethod
    def acquire(self, timeout_s: float | None) -> bool:
        """Wait for the lock. Returns False after `timeout_s`. Raises `RegistryError`."""

    @abstractmethod
    def fencing_number(self) -> int:
        """After `acquire`: a number greater than those of all earlier holders.

        It is the index of a write to a key that the session holds. Raises `RegistryError`.
        """

    @abstractmethod
    def still_held(self, index: int) -> tuple[bool, int]:
        """Wait for a change after `index`. Returns whether the lock is held, and the new index."""

    @abstractmethod
    def release(self) -> None:
        """Release the lock. Does nothing if it is not held."""

    @abstractmethod
    def clean_up(self) -> bool:
        """Delete the key. Returns False if another client uses it."""

    def _read(self, key: str, index: int, wait_s: float, *, recurse: bool = False) -> Response:
        wait = f"{max(1, int(wait_s * 1000))}ms"
        return self._client.get(
            key_path("/v1/kv", key),
            {"index": index or None, "wait": wait, "consistent": True, "recurse": recurse},
            accept=(200, 404),
            timeout=wait_s + wait_s / 16 + SLACK_SECONDS,
        )

    def _index_of_held(self, key: str) -> int:
        found = self._read(key, 0, WAIT_SECONDS)
        if found.status != 200 or found.json()[0].get("Session") != self._session_id:
            raise self._failure("the lock was lost at once")
        return int(found.json()[0]["ModifyIndex"])

    def _failure(self, text: str) -> RegistryError:
        """Return the error for a key that we do not hold: `SessionEnded` if the session is gone."""
        is_alive = self._client.get(f"/v1/session/info/{self._session_id}").json()
        return Rejected(text) if is_alive else SessionEnded()

    def _delete(self, entry: dict[str, Any]) -> bool:
        path = key_path("/v1/kv", self.key)
        return bool(self._client.delete(path, {"cas": entry["ModifyIndex"]}).json())

    def _write(self, key: str, parameters: dict[str, Any], body: bytes = b"") -> bool:
        return bool(self._client.put(key_path("/v1/kv", key), parameters, body=body).json())


class Deadline:
    """The remaining time of a wait, which may be unlimited."""

    def __init__(self, seconds: float | None) -> None:
        self._end = None if seconds is None else time.monotonic() + seconds

    def total_left(self) -> float | None:
        """Seconds until the deadline, or None if there is none."""
        return None if self._end is None else max(0.0, self._end - time.monotonic())

    def left(self) -> float:
        """Seconds that the next read may wait: at most `WAIT_SECONDS`, and 0 after the deadline."""
        total = self.total_left()
        return WAIT_SECONDS if total is None else min(WAIT_SECONDS, total)


class LockHolder(Holder):
    @override
    def acquire(self, timeout_s: float | None) -> bool:
        deadline = Deadline(timeout_s)
        index = 0
        while True:
            try:
                entry, index = self._entry(index, deadline.left())
            except ApiError as error:
                if error.is_transient:
                    raise
                raise Rejected(f"failed to read lock: {error}") from error
            if entry and entry["Flags"] != LOCK_FLAGS:
                raise Rejected("Existing key does not match lock use")
            owner = entry.get("Session")
            if owner == self._session_id:
                return True
            if not owner:
                if self._write(self.key, {"acquire": self._session_id, "flags": LOCK_FLAGS}):
                    return True
                # Either another client was faster, or the lock delay is running. During a lock
                # delay, there is no holder to wait for.
                entry, index = self._entry()
                if not entry.get("Session"):
                    time.sleep(min(TIMES.delay_retry_s, deadline.left()))
                    index = 0
            if not deadline.left():
                return False

    def _entry(self, index: int = 0, wait_s: float = WAIT_SECONDS) -> tuple[dict[str, Any], int]:
        """Read the entry of the lock ({} if it does not exist), and the index of the read."""
        found = self._read(self.key, index, wait_s)
        return found.json()[0] if found.status == 200 else {}, found.index

    @override
    def fencing_number(self) -> int:
        return self._index_of_held(self.key)

    @override
    def still_held(self, index: int) -> tuple[bool, int]:
        entry, index = self._entry(index)
        return entry.get("Session") == self._session_id, index

    @override
    def release(self) -> None:
        entry, _ = self._entry()
        if entry.get("Session") == self._session_id:
            self._write(self.key, {"release": self._session_id, "flags": LOCK_FLAGS})

    @override
    def clean_up(self) -> bool:
        entry, _ = self._entry()
        if not entry:
            return True
        if entry["Flags"] != LOCK_FLAGS or entry.get("Session"):
            return False
        return self._delete(entry)


class SemaphoreHolder(Holder):
    """Holds one of the `limit` places of a semaphore."""

    def __init__(self, client: Client, prefix: str, session_id: str, *, limit: int) -> None:
        super().__init__(client, prefix, session_id)
        self._limit = limit
        self._prefix = prefix
        self._contender = _below(prefix, session_id)

    @override
    def acquire(self, timeout_s: float | None) -> bool:
        if not self._take(self._contender):
            raise self._failure("failed to make contender entry")
        deadline = Deadline(timeout_s)
        index = 0
        while True:
            entry, listed, alive, index = self._state(index, deadline.left())
            if self._session_id not in alive:
                raise SessionEnded
            if self._session_id in listed:
                return True
            holders = [each for each in listed if each in alive or self._may_still_run(each)]
            if len(holders) < self._limit:
                if self._write_holders(entry, [*holders, self._session_id]):
                    return True
                index = 0  # another client was faster: read again
            elif not alive.issuperset(holders):  # a dead holder's lock delay is running
                time.sleep(min(TIMES.delay_retry_s, deadline.left()))
                index = 0
            if not deadline.left():
                return False

    def _take(self, key: str, body: bytes = b"") -> bool:
        return self._write(key, {"acquire": self._session_id, "flags": SEMAPHORE_FLAGS}, body)

    def _may_still_run(self, dead_holder: str) -> bool:
        """Whether a holder that has lost its session may still be running its program.

        That is assumed while its key is in the lock delay. After the delay, the key is deleted.
        """
        key = _below(self._prefix, dead_holder)
        if posixpath.basename(key) != dead_holder or key == self.key:
            return False  # a malformed session id, which would point to another key
        if not self._take(key):
            return True
        self._client.delete(key_path("/v1/kv", key))
        return False

    @override
    def fencing_number(self) -> int:
        # Use the index of our own contender key. The index of the shared list is not unique to one
        # holder.
        self._take(self._contender, b"held")
        return self._index_of_held(self._contender)

    def _state(
        self, index: int = 0, wait_s: float = WAIT_SECONDS
    ) -> tuple[Any, list[str], set[str], int]:
        """Return the semaphore's (KV entry or None, holders, live sessions, index)."""
        found = self._read(f"{posixpath.dirname(self.key)}/", index, wait_s, recurse=True)
        entries = found.json() or []
        by_key = {entry["Key"]: entry for entry in entries}
        entry = by_key.get(self.key)
        alive = {each["Session"] for each in entries if each.get("Session")}
        if entry is None:
            return None, [], alive, found.index
        if entry["Flags"] != SEMAPHORE_FLAGS:
            raise Rejected("Existing key does not match semaphore use")
        limit, holders = _decode_holders(entry)
        if limit and limit != self._limit:
            raise Rejected(f"semaphore limit conflict (lock: {limit}, local: {self._limit})")
        return entry, holders, alive, found.index

    def _write_holders(self, entry: dict[str, Any] | None, holders: list[str]) -> bool:
        value = {"Limit": self._limit, "Holders": dict.fromkeys(sorted(holders), True)}
        parameters = {"cas": entry["ModifyIndex"] if entry else 0, "flags": SEMAPHORE_FLAGS}
        return self._write(self.key, parameters, json.dumps(value).encode())

    @override
    def still_held(self, index: int) -> tuple[bool, int]:
        _, holders, alive, index = self._state(index)
        return self._session_id in holders and self._session_id in alive, index

    @override
    def release(self) -> None:
        while True:
            entry, holders, _, _ = self._state()
            if self._session_id not in holders:
                break
            holders.remove(self._session_id)
            if self._write_holders(entry, holders):
                break
        self._client.delete(key_path("/v1/kv", self._contender))

    @override
    def clean_up(self) -> bool:
        entry, holders, _, _ = self._state()
        if entry is None:
            return True
        return not holders and self._delete(entry)


def _below(prefix: str, name: str) -> str:
    return posixpath.normpath(posixpath.join(prefix, name))


def _decode_holders(entry: dict[str, Any]) -> tuple[int, list[str]]:
    """Decode a semaphore's KV entry into (limit, holders' session ids). Raises `Rejected`."""
    raw = base64.b64decode(entry["Value"] or "")
    try:
        value = json.loads(raw) if raw else {}
        holders = value.get("Holders") or {}
        return int(value.get("Limit") or 0), sorted(holders)
    except (ValueError, AttributeError, TypeError) as error:
        raise Rejected("cannot read the semaphore's holders; choose another prefix") from error
