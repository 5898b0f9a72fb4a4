"""Saves and restores are linearizable with reads and writes, and no index falls.

The register is a folder with one key, whose name is the value. So a restore that leaves old rows
behind shows a value that was never written. A save is a read. A restore is a write: it restores an
earlier save with a new name for that key, because the checker needs unique values.
"""

import itertools
import json

from registry.state.kv import ENTRIES
from simulation.cluster.archives import Rows, archive_of, key_row, rows_of
from simulation.cluster.cluster import Cluster
from simulation.cluster.http import Reply
from simulation.workloads.base import Workload
from support.loads.linearizability import NEVER, Operation, explain_violation

_FOLDER = "backups/"
_LISTING = f"/v1/kv/{_FOLDER}?recurse"

#: The index of a backup from another cluster. It is above the time in ms, which restores also use.
_FOREIGN_INDEX = 1 << 42


class Backups(Workload):
    weight = 6

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._numbers = itertools.count()
        self._history: list[Operation] = []
        self._saved: list[Rows] = []  # without the folder
        self._newest: tuple[int, str | None] = 0, None  # the highest index read, and its value

    def _now_us(self) -> int:
        return int(self.cluster.scheduler.now_s * 1e6)

    async def step(self) -> None:
        action = self.rng.choices((self._put, self._save, self._restore), (4, 1, 3))[0]
        await (action() if self._saved else self._save())
        start = self._now_us()
        newest = self._newest
        mode = self.rng.choice(("", "&consistent"))
        reply = await self.cluster.http(self.cluster.any_agent(), "GET", _LISTING + mode)
        if reply.status in (200, 404) and (mode or self._trusts_lease(start)):
            self._add_listing(reply, start, newest)

    def _trusts_lease(self, start: int) -> bool:
        return start > self.cluster.leases_void_until_s * 1e6

    async def _put(self) -> None:
        key = f"{_FOLDER}put{next(self._numbers)}"
        verbs = {"delete-tree": _FOLDER, "set": key}
        body = [{"KV": {"Verb": verb, "Key": name}} for verb, name in verbs.items()]
        await self._write(key, "/v1/txn", json.dumps(body))

    async def _save(self) -> None:
        start = self._now_us()
        reply = await self.cluster.http(self.cluster.any_agent(), "GET", "/v1/snapshot")
        if reply.status != 200:
            return
        rows = rows_of(reply.body)
        folder = [key for key in rows if key.startswith(ENTRIES + _FOLDER.encode())]
        self._saved.append({key: row for key, row in rows.items() if key not in folder})
        if self._trusts_lease(start):
            self.cluster.note("saves checked")
            self._add_read([key.removeprefix(ENTRIES).decode() for key in folder], start)

    async def _restore(self) -> None:
        key = f"{_FOLDER}restored{next(self._numbers)}"
        choice = self.rng.choice
        row = key_row(key, index=choice((1, 1, _FOREIGN_INDEX + self._now_us())))
        status = await self._write(key, "/v1/snapshot", archive_of(choice(self._saved) | row))
        self.cluster.note(f"restore under load {status}")

    async def _write(self, key: str, path: str, body: str | bytes) -> int:
        start = self._now_us()
        reply = await self.cluster.http(self.cluster.victim(), "PUT", path, body)
        if reply.status != 409:  # "nothing was restored"
            end = self._now_us() if reply.status == 200 else NEVER
            self._history.append(Operation(True, key, start, end))
        return reply.status

    def _add_read(self, keys: list[str], start: int) -> str | None:
        value = " and ".join(keys) or None
        self._history.append(Operation(False, value, start, self._now_us()))
        return value

    def _add_listing(self, reply: Reply, start: int, before: tuple[int, str | None]) -> None:
        """`before` is the newest answer at the start of the request."""
        keys = [each["Key"] for each in reply.json()] if reply.status == 200 else []
        seen = int(reply.headers[b"x-consul-index"]), self._add_read(keys, start)
        if seen[0] <= before[0] and seen != before:
            self.cluster.fail("index", f"{_LISTING}: {before}, then {seen}")
        if seen[0] > self._newest[0]:
            self._newest = seen

    async def verify(self) -> None:
        start = self._now_us()
        self._add_listing(await self.cluster.read(f"{_LISTING}&consistent"), start, self._newest)
        if violation := explain_violation(self._history):
            self.cluster.fail("linearizability", f"times in µs: {violation}")
