"""The views of a client agent never go back, never show a hidden row, and converge to the state."""

import asyncio
import itertools
import json
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from registry.agent.views.view import View
from registry.errors import RegistryError
from registry.state.base import Query
from registry.state.catalog.health import ServiceHealth
from registry.state.key_listings import KvList
from registry.state.kv import KvGet
from simulation.cluster.cluster import Cluster
from simulation.workloads.base import Workload
from simulation.world.process import Process

#: The key is never deleted. So the indexes of these queries never fall.
_RISING = (KvGet(key=b"views/counter"), ServiceHealth(name="viewed"))
_LISTING = KvList(prefix=b"views/")

#: With access control, the token has one policy for each of these folders, until that is deleted.
_FOLDERS = 6
_TOKEN = "00000000-0000-4000-8000-00000000face"
_DENIED = 'key_prefix "views/" { policy = "deny" }\nkey "views/counter" { policy = "read" }'

#: A view must also resume by itself after a silent connection.
_LAG_S = 90


class Views(Workload):
    survives_restores = True

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._client = cluster.clients[0]
        self._numbers = itertools.count(1)
        self._reading_in: Process | None = None
        self._views: dict[type[Query], View] = {}
        #: The drills that follow may lose entries, and take views back with them.
        self._is_judged = False
        self._token = ""
        #: The id of the policy for each folder that the token may read.
        self._policies: dict[int, str] = {}

    async def prepare(self) -> None:
        """Create the token."""
        if "acl" not in self._client.keys:
            return
        grants = [f'key_prefix "views/{n}/" {{ policy = "read" }}' for n in range(_FOLDERS)]
        ids = [await self._create("policy", Rules=rules) for rules in (*grants, _DENIED)]
        await self._create("token", SecretID=_TOKEN, Policies=[{"ID": each} for each in ids])
        self._token, self._policies = _TOKEN, dict(enumerate(ids[:_FOLDERS]))

    async def _create(self, kind: str, **fields: object) -> str:
        cluster = self.cluster
        ids = list[str]()

        async def error() -> str:
            body = json.dumps({"Name": f"views{next(self._numbers)}", **fields})
            reply = await cluster.http(cluster.any_agent(), "PUT", f"/v1/acl/{kind}", body)
            if reply.status == 200:
                ids.append(reply.json().get("ID", ""))
            elif b"already in use" in reply.body:  # the answer to the last try was lost
                ids.append("")
            return "" if ids else str(reply)

        await cluster.within(60, "recovery", error)
        return ids[0]

    async def step(self) -> None:
        self._keep_reading()
        number = next(self._numbers)
        folder = self.rng.randrange(_FOLDERS)
        service = {"ID": f"viewed{folder}", "Service": "viewed", "Port": number}
        node = {"Node": "viewed", "Address": "10.9.9.8", "Service": service}
        requests = [
            ("PUT", "kv/views/counter", str(number)),
            ("PUT", f"kv/views/{folder}/{number % 3}", str(number) * 200),
            ("DELETE", f"kv/views/{folder}/{number % 3}", ""),
            ("PUT", "kv/views/other", str(number)),
            ("PUT", "catalog/register", json.dumps(node)),
        ]
        for request in self.rng.sample(requests, 3):
            await self._send(*request)
        if folder in self._policies and self.rng.random() < 0.5:
            await self._hide(folder)

    async def _send(self, method: str, path: str, body: str = "") -> bool:
        reply = await self.cluster.http(self.cluster.victim(), method, f"/v1/{path}", body)
        return reply.status == 200

    async def _hide(self, folder: int) -> None:
        """Write a key after the token has lost its folder. No state ever shows it to the token."""
        if await self._send("DELETE", f"acl/policy/{self._policies[folder]}"):
            self._policies.pop(folder, None)
            await self._send("PUT", f"kv/views/{folder}/hidden")
            self.cluster.note("rows hidden from a view")

    def _keep_reading(self) -> None:
        """Start the readers in the client's process, if that is a new one."""
        client = self._client
        if client.is_running and client.process is not self._reading_in:
            self._reading_in = client.process
            self._views = {}
            for query in (*_RISING, _LISTING):
                client.process.spawn(self._read(query))

    async def _read(self, query: Query[Any]) -> None:
        views = self._client.views
        known = None
        index = 0
        while not self._is_judged:
            with suppress(RegistryError):
                view = self._views[type(query)] = await views.open(query, self._token)
                result = view.result
                if view is known and query in _RISING and result.index < index:
                    self.cluster.fail("view", f"{query} goes back from {index} to {result.index}")
                if query is _LISTING:
                    self._verify_hidden(key for key, _ in result.value)
                known, index = view, result.index
                self.cluster.note("views checked")
                if view.use(result):
                    await view.changed(1 << 62)  # any new result ends it
                    continue
            await asyncio.sleep(1)

    def _verify_hidden(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            if self._token and key.endswith((b"hidden", b"other")):
                self.cluster.fail("hidden row", f"a view shows {key!r}")

    async def verify(self) -> None:
        await self.cluster.within(_LAG_S, "view", self._lag_error)
        await self.step()
        await self.cluster.within(_LAG_S, "view", self._lag_error)
        self._is_judged = True
        self.cluster.note("views compared")

    async def _lag_error(self) -> str:
        self._keep_reading()
        if (leader := self.cluster.leader()) is None:
            return "there is no leader"
        reader = leader.server.machine.reader
        authorizer = leader.server.authorizer
        for query in (*_RISING, _LISTING):
            if authorizer is None:
                _, value = query.run(reader)
            else:
                permissions = authorizer.resolved(self._token).permissions
                _, value = query.run_as(permissions, reader)
            view = self._views.get(type(query))
            if view is None or view.result.value != value:
                return f"the view of {query} has {view and view.result.value}, not {value}"
            if not getattr(view, "is_confirmed", False):
                return f"no server has confirmed the view of {query}"
        return ""
