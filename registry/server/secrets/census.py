"""Finds the secrets keys that a state or a snapshot needs.

Each ciphertext has the fingerprint of its key, so the answer is read from the rows.
"""

import asyncio
import time
from collections.abc import Iterable
from contextlib import closing, suppress
from functools import partial
from typing import Final

import msgspec

from registry.errors import SecretUnavailable, Unavailable
from registry.runtime.background import Throttle, in_background
from registry.runtime.single_flight import SingleFlight
from registry.server.secrets.calls import NeededKey
from registry.server.secrets.envelope import decode_envelope, wrapping_key
from registry.state.base import max_index
from registry.state.machine import StateMachine
from registry.state.secret_rows import SECRET_TABLES, SECRETS_INDEX, SecretRows
from registry.storage.store import Reader, prefix_stop

#: How many data keys are used to test a plugin's key service. The key file needs only one.
SAMPLES_MAX: Final = 8

#: Self-checks reuse the last scan for (rows / this number) seconds, so that metric scrapes cannot
#: keep the server scanning.
ROWS_PER_REST_S: Final = 2000


class KeyCensus:
    """Counts how many stored secrets each encryption key protects."""

    def __init__(self) -> None:
        self._prefixes = tuple(table.prefix for table in SECRET_TABLES)
        self._keys: dict[str, NeededKey] = {}
        self.rows_read = 0
        #: One sample secret for each encryption key and table: (table, storage key, ciphertext).
        self._examples: list[tuple[SecretRows, bytes, bytes]] = []

    @property
    def needed(self) -> list[NeededKey]:
        return [self._keys[name] for name in sorted(self._keys)]

    def add(self, row: bytes, value: bytes) -> None:
        """Count a row of the state if it holds a secret."""
        if row.startswith(self._prefixes):
            table = next(each for each in SECRET_TABLES if row.startswith(each.prefix))
            self._count(table, [(row, value)])

    def scan(self, reader: Reader, throttle: Throttle) -> None:
        for table in SECRET_TABLES:
            rows = reader.scan(table.prefix, prefix_stop(table.prefix))
            self._count(table, throttle.through(rows))

    def are_all_needed(self, reader: Reader) -> bool:
        """Whether the sample secrets are unchanged, which proves that all keys are still used."""
        return all(
            (value := reader.get(row)) and table.sealed(value) == sealed
            for table, row, sealed in self._examples
        )

    def _count(self, table: SecretRows, rows: Iterable[tuple[bytes, bytes]]) -> None:
        for row, value in rows:
            self.rows_read += 1
            try:
                if sealed := table.sealed(value):
                    self._count_secret(table, row, sealed)
            except msgspec.MsgspecError, UnicodeDecodeError:
                continue  # no key can decrypt a damaged value

    def _count_secret(self, table: SecretRows, row: bytes, sealed: bytes) -> None:
        envelope = decode_envelope(sealed)
        name = wrapping_key(envelope.service, envelope.wrapped_key)
        key = self._keys.setdefault(name, NeededKey(name, envelope.service))
        if table.name not in key.secrets:
            self._examples.append((table, row, sealed))
        key.secrets[table.name] = key.secrets.get(table.name, 0) + 1
        samples_max = 1 if key.service == "file" else SAMPLES_MAX
        if len(key.samples) < samples_max and envelope.wrapped_key not in key.samples:
            key.samples.append(envelope.wrapped_key)


class StateCensus:
    """Finds the encryption keys that this server's stored secrets need. The scan runs in a thread,
    and its result is reused until the secrets change."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._last = KeyCensus()
        self._last_version = (0, 0)
        self._rests_until_s = 0.0
        self._scans = SingleFlight()
        self._is_wanted = asyncio.Event()

    async def recently_needed(self) -> list[NeededKey]:
        """Like `needed`, but may reuse a recent scan, unless the state was restored since."""
        is_same_state = self._machine.generation == self._last_version[0]
        is_resting = is_same_state and time.monotonic() < self._rests_until_s
        return self._last.needed if is_resting else await self.needed()

    async def needed(self, *, recount: bool = False) -> list[NeededKey]:
        """Return the needed keys. Without `recount`, their counts may include deleted secrets."""
        if not max_index(self._machine.reader, SECRETS_INDEX):
            return []
        if not recount:
            self._is_wanted.set()
        return await self._scans.queued(recount, partial(self._read, recount))

    async def run(self) -> None:
        """Finish scans whose callers have timed out, so that their next call finds a result."""
        while True:
            await self._is_wanted.wait()
            self._is_wanted.clear()
            with suppress(SecretUnavailable, Unavailable):  # the waiting callers receive the error
                await self._scans.queued(False, partial(self._read, False))

    async def _read(self, recount: bool) -> list[NeededKey]:
        reader = self._machine.reader
        version = self._machine.generation, max_index(reader, SECRETS_INDEX)
        if recount or version != self._last_version or not self._last.are_all_needed(reader):
            census = KeyCensus()
            snapshot = self._machine.snapshot()

            def scan(throttle: Throttle) -> None:
                with closing(snapshot):
                    census.scan(snapshot, throttle)

            await in_background(scan, is_urgent=True)  # urgent: a server's promotion may wait
            self._last = census
            self._last_version = version
            self._rests_until_s = time.monotonic() + census.rows_read // ROWS_PER_REST_S
        return self._last.needed
