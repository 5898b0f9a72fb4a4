"""A client that records histories of keys, locks, sessions and transactions, on any transport."""

import itertools
import json
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random

from support.loads.linearizability import NEVER, Call, Content, Step, explain_calls

#: Takes method, path and body, and never retries. Returns the status (0: no answer) and the body.
Send = Callable[[str, str, str], Awaitable[tuple[int, bytes]]]

#: After this many steps the client takes new keys and sessions, so that each search stays small.
_ROUND_STEPS = 12

_SESSION = json.dumps({"TTL": "10s", "LockDelay": "0s", "NodeChecks": [], "Checks": []})


@dataclass
class _Round:
    prefix: str
    calls: list[Call] = field(default_factory=list)
    sessions: list[str] = field(default_factory=list)
    #: The last read of each key. Values are unique, so equal content means an equal index.
    seen: dict[str, tuple[int, Content]] = field(default_factory=dict)


class Recorder:
    """A session may end at any time here, because it also ends when its node is removed."""

    def __init__(self, rng: Random, now: Callable[[], int]) -> None:
        self._rng = rng
        self._now = now
        self._numbers = itertools.count()
        self.rounds: list[_Round] = []

    async def step(self, send: Send) -> None:
        """Make a random change, then read. Several steps may run at the same time."""
        if (number := next(self._numbers)) % _ROUND_STEPS == 0:
            self.rounds.append(_Round(f"history/{number}/"))
        part = self.rounds[-1]
        if not part.sessions or number % 5 == 0:
            await self._create_session(send, part)
        method, path, body, steps = self._change(part, f"v{number}")
        start = self._now()
        status, answer = await send(method, path, body)
        is_refused = status == 409 or answer.strip() == b"false" or b"invalid session" in answer
        end = self._now() if status == 200 or is_refused else NEVER
        part.calls.append(Call(steps, start, end, is_refused))
        await self._read(send, part)

    async def read_all(self, send: Send) -> None:
        """Read the final state. Raises AssertionError if a read fails."""
        for part in self.rounds:
            assert await self._read(send, part), f"cannot read {part.prefix}"

    def violation(self) -> str | None:
        return next(filter(None, (explain_calls(part.calls) for part in self.rounds)), None)

    def _change(self, part: _Round, value: str) -> tuple[str, str, str, tuple[Step, ...]]:
        key, other = (part.prefix + name for name in self._rng.sample("ab", 2))
        index, content = part.seen.get(key, (0, None))
        path = f"/v1/kv/{key}"
        write = Step("set", key, value)
        cas = Step("expect", key, content=content), write
        encoded = b64encode(value.encode()).decode()
        txn = [
            {"KV": {"Verb": "set", "Key": other, "Value": encoded}},
            {"KV": {"Verb": "cas", "Key": key, "Value": encoded, "Index": index}},
        ]
        changes: list[tuple[str, str, str, tuple[Step, ...]]] = [
            ("PUT", path, value, (write,)),
            ("DELETE", path, "", (Step("delete", key),)),
            ("PUT", f"{path}?cas={index}", value, cas),
            *[("PUT", "/v1/txn", json.dumps(txn), (Step("set", other, value), *cas))] * 2,
        ]
        if part.sessions:
            held = self._rng.choice(part.sessions)
            changes += [
                *[("PUT", f"{path}?acquire={held}", value, (Step("lock", key, value, held),))] * 4,
                ("PUT", f"{path}?release={held}", value, (Step("unlock", key, value, held),)),
                ("PUT", f"/v1/session/destroy/{held}", "", (Step("destroy", session=held),)),
            ]
        return self._rng.choice(changes)

    async def _create_session(self, send: Send, part: _Round) -> None:
        start = self._now()
        status, answer = await send("PUT", "/v1/session/create", _SESSION)
        if status == 200:
            part.sessions.append(session := json.loads(answer)["ID"])
            part.calls.append(Call((Step("create", session=session),), start, self._now()))
            part.calls.append(Call((Step("destroy", session=session),), start, NEVER))

    async def _read(self, send: Send, part: _Round) -> bool:
        start = self._now()
        status, answer = await send("GET", f"/v1/kv/{part.prefix}?recurse&consistent", "")
        if status not in (200, 404):
            return False
        part.seen = {part.prefix + name: (0, None) for name in "ab"}
        for row in json.loads(answer) if status == 200 else ():
            content = b64decode(row["Value"]).decode(), row.get("Session", "")
            part.seen[row["Key"]] = row["ModifyIndex"], content
        steps = tuple(Step("expect", key, content=seen[1]) for key, seen in part.seen.items())
        part.calls.append(Call(steps, start, self._now()))
        return True
