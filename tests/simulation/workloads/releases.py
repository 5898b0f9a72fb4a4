"""No reader sees half a release, and the header of an answer names the release that it has.

Each release has a new tag. The tag decides all its values and which names it has, in two layers of
the application and in one of `_shared`. So one value of an answer tells what all others must be.
"""

import asyncio
import base64
import itertools
import json
from functools import partial
from typing import Any

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.http import Reply
from simulation.workloads.base import Workload

_PATH = "/v1/appconfig/shop?profile=prod&instance=shop&report=false"
_KEYS = "/v1/kv/_appconfig/shop/prod/-/keys/?recurse"
_HEADER = b"x-registry-release"

#: An ordinary key below `config/`. No configuration may have it.
_BY_HAND = "config/shop/default/hand"


def _layers(tag: int) -> dict[str, dict[str, str]]:
    names = {
        "_shared/default": ["shared"],
        "shop/default": ["tag", f"only{tag % 3}"],
        "shop/prod": ["prod"],
    }
    return {layer: dict.fromkeys(names[layer], str(tag)) for layer in names}


def _values(tag: int) -> dict[str, str]:
    return {name: value for layer in _layers(tag).values() for name, value in layer.items()}


def files(tag: int) -> dict[str, str]:
    return {f"{layer}.json": json.dumps(values) for layer, values in _layers(tag).items()}


class Releases(Workload):
    survives_restores = True

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.numbers = itertools.count(1)
        #: Each kind of write with its relative frequency.
        self.writes = {self._release: 4, self._roll_back: 1, self._edit: 1}
        #: The tag of each release by its number, as any answer has told it.
        self._tags: dict[int, int] = {}

    async def step(self) -> None:
        """A step begins near a fault, when few writes succeed. So it goes on for some seconds."""
        for pause_s in (0, 2, 4):
            await asyncio.sleep(pause_s * self.rng.random())
            await self._write_and_read()

    async def _write_and_read(self) -> None:
        (write,) = self.rng.choices(list(self.writes), list(self.writes.values()))
        follower = self.rng.choice((self.cluster.clients[0], self.cluster.any_agent()))
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow(follower))
            await write()
            await self._read(self.cluster.any_agent())

    async def _release(self) -> None:
        tag = next(self.numbers)
        await self.apply(tag, Files=files(tag))

    async def _roll_back(self) -> None:
        if self._tags:
            number = self.rng.choice(list(self._tags))
            await self.apply(self._tags[number], Rollback={"Application": "shop", "To": number})

    async def apply(self, tag: int, **fields: object) -> int:
        """Return the number of the new release, or 0."""
        body = json.dumps({"Commit": str(tag), **fields})
        reply = await self.cluster.http(self.cluster.victim(), "PUT", "/v1/release/apply", body)
        if reply.status == 200 and (release := reply.json())["Number"]:
            self.cluster.note("releases acknowledged")
            self._name(release["Number"], tag, "the answer to a release")
            if release["Stopped"]:  # a rollback holds the files
                resume = json.dumps({"Resume": "shop", "Force": True})
                await self.cluster.http(self.cluster.victim(), "PUT", "/v1/release/apply", resume)
            return int(release["Number"])
        return 0

    async def _edit(self) -> None:
        await self.cluster.http(self.cluster.victim(), "PUT", f"/v1/kv/{_BY_HAND}", "1")

    def _name(self, number: int, tag: int, source: str) -> None:
        known = self._tags.setdefault(number, tag)
        # After a restore, numbers are used again.
        if known != tag and not self.cluster.has_restores:
            self.cluster.fail("release number", f"{source}: {number} has tag {tag}, not {known}")

    async def _follow(self, agent: Agent) -> None:
        """A blocking read returns at the first moment at which something is visible."""
        read = self.rng.choice((self.configuration, self._listing))
        mode = self.rng.choice(("", "&stale"))
        if index := (await read(agent, mode)).headers.get(b"x-consul-index"):
            await read(agent, f"{mode}&index={int(index)}&wait=2s")

    async def _read(self, agent: Agent) -> None:
        read = self.rng.choice((self.configuration, self._listing))
        await read(agent, self.rng.choice(("", "&stale", "&consistent")))

    async def configuration(self, agent: Agent, options: str) -> Reply:
        reply = await self.cluster.http(agent, "GET", _PATH + options)
        if reply.status == 200:
            values = reply.json()
            source = f"{agent.name} {_PATH}{options}"
            tag = int(values.get("tag", 0))
            if values != _values(tag):
                self.cluster.fail("half a release", f"{source}: {values}")
            self._name(int(reply.headers.get(_HEADER, 0)), tag, source)
            self.cluster.note("configurations checked")
        return reply

    async def _listing(self, agent: Agent, options: str) -> Reply:
        reply = await self.cluster.http(agent, "GET", _KEYS + options)
        rows = (
            {row["Key"].rpartition("/")[2]: row for row in reply.json()}
            if reply.status == 200
            else {}
        )
        if rows:
            keys = {key: base64.b64decode(row["Value"]).decode() for key, row in rows.items()}
            indexes = {row["ModifyIndex"] for row in rows.values()}
            tag = int(keys.get("tag", 0))
            if keys != _values(tag) or len(indexes) > 1:
                self.cluster.fail("half a release", f"{agent.name} {options}: {reply.body!r}")
            self.cluster.note("released keys checked")
        return reply

    async def stored(self) -> list[dict[str, Any]]:
        """All releases, the newest first."""
        return list((await self.cluster.read("/v1/release/list?consistent")).json())

    async def verify(self) -> None:
        if self.cluster.has_restores:
            return
        stored = await self.stored()
        for release in stored:
            self._name(release["Number"], int(release["Commit"]), "the list of releases")
        if lost := self._tags.keys() - {release["Number"] for release in stored}:
            self.cluster.fail("lost release", f"answers have named {sorted(lost)}")
        if newest := next((each["Number"] for each in stored if each["Applications"]), 0):
            for agent in self.cluster.agents:
                await self.cluster.within(90, "old release", partial(self._lag, agent, newest))

    async def _lag(self, agent: Agent, newest: int) -> str:
        reply = await self.configuration(agent, "&stale")
        is_current = int(reply.headers.get(_HEADER, 0)) == newest
        return "" if is_current else f"{agent.name} lacks release {newest}: {reply}"
