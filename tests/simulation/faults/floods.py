"""More load than capacity costs the excess, not the service.

Each transaction of the flood takes CPU time at the leader, so the capacity is known. The verdict
comes from what the clients get, and from the keys that exist afterwards.
"""

import asyncio
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any
from unittest.mock import patch

from registry.state.txn import Txn
from simulation.checks.recovery import Recovery
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.http import HttpClient, Reply
from simulation.cluster.lookups import look_up
from simulation.world.process import running

_CAPACITY = 20  # transactions a second; four times as many stay within an address's connections
_SECONDS = 16
_PATIENCE_S = 2
_RECOVERY_S = 2


async def flood(cluster: Cluster) -> None:
    """Offer four times the capacity at the leader, at a follower and at a client agent."""
    await Recovery(cluster).verify()
    leader = cluster.leader()
    assert leader is not None
    followers = [each for each in cluster.servers if each is not leader]
    term = leader.driver.term
    with _costly_transactions(leader):
        for front in (leader, *followers[:1], *cluster.clients):
            await _Flood(cluster, front).run()
        await _closed_loop(cluster, leader)
    if leader.driver.term != term:
        cluster.fail("overload", "the leader was lost")
    cluster.note("flood checked")


@contextmanager
def _costly_transactions(leader: Agent) -> Iterator[None]:
    def costly(method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)  # the annotation gives the type of the result
        def run(*arguments: Any) -> Any:
            if running.process is leader.process:
                leader.process.compute(0.5 / _CAPACITY)
            return method(*arguments)

        return run

    with patch.multiple(Txn, stamped=costly(Txn.stamped), apply=costly(Txn.apply)):
        yield


def _setting(key: str) -> str:
    return json.dumps([{"KV": {"Verb": "set", "Key": key}}])


async def _closed_loop(cluster: Cluster, front: Agent) -> None:
    """Clients that wait for their answers are served, although each waits for seconds."""

    async def write_twice() -> None:
        for _ in range(2):
            reply = await cluster.http(front, "PUT", "/v1/txn", _setting("patient"))
            if reply.status != 200:
                cluster.fail("overload", f"a patient client got {reply}")

    await asyncio.gather(*(write_twice() for _ in range(3 * _CAPACITY)))


class _Flood:
    def __init__(self, cluster: Cluster, front: Agent) -> None:
        self._cluster = cluster
        self._front = front
        self._folder = f"flood/{front.name}/"
        self._statuses: dict[str, int] = {}

    def _demand(self, is_met: object, text: str) -> None:
        if not is_met:
            self._cluster.fail("overload", f"through {self._front.name}: {text}")

    async def run(self) -> None:
        body = '{"TTL": "10s", "NodeChecks": []}'
        session = (await self._ask("PUT", "/v1/session/create", body)).json()["ID"]
        leased = {"Service": {"Service": "leased", "Address": "192.0.2.1"}, "TTL": "10s"}
        await self._ask("PUT", "/v1/lease/register", json.dumps(leased))
        check = {"Name": "reported", "TTL": "5s", "Status": "passing"}
        await self._ask("PUT", "/v1/agent/check/register", json.dumps(check))
        async with asyncio.TaskGroup() as group:
            for second in range(_SECONDS):
                group.create_task(self._stand_by(session, f"{self._front.name}-{second}"))
                for number in range(4 * _CAPACITY):
                    group.create_task(self._offer(f"{self._folder}{second}-{number}"))
                    await asyncio.sleep(1 / (4 * _CAPACITY))
            await asyncio.sleep(_RECOVERY_S)
        await self._ask("PUT", "/v1/txn", _setting("after"), limit_s=1)
        await self._ask("PUT", "/v1/agent/check/deregister/reported")
        await self._verify()

    async def _offer(self, key: str) -> None:
        reply = await self._cluster.http(self._front, "PUT", "/v1/txn", _setting(key), _PATIENCE_S)
        self._statuses[key] = reply.status
        self._demand(reply.status in (0, 200) or b"retry-after" in reply.headers, str(reply))

    async def _stand_by(self, session: str, service: str) -> None:
        """The bystander has the same address as the flood."""
        await self._ask("GET", "/v1/status/leader", limit_s=1)
        await self._ask("PUT", f"/v1/session/renew/{session}")
        await self._ask("PUT", "/v1/lease/renew?service=leased&id=leased")
        await self._ask("PUT", "/v1/agent/check/pass/reported")
        await self._ask("PUT", "/v1/kv/bystander")
        await self._ask("PUT", "/v1/agent/service/register", json.dumps({"Name": service}))
        await asyncio.sleep(1)
        listed = await self._ask("GET", f"/v1/health/service/{service}")
        self._demand(listed.json(), f"{service} has not reached the catalog")
        for name in (service, "leased"):  # an expired check or lease would hide them
            self._demand(await look_up(self._cluster, name, "A", self._front), f"DNS lacks {name}")
        members = (await self._ask("GET", "/v1/agent/members")).json()
        self._demand(all(each["Status"] == 1 for each in members), "a member is not alive")

    async def _ask(
        self, method: str, path: str, body: str = "", limit_s: float = _PATIENCE_S
    ) -> Reply:
        """Demand an answer on a new connection."""
        client = HttpClient()
        reply = await client(self._front, method, path, body, limit_s)
        client.close()
        self._demand(reply.status == 200, f"{path}: {reply}")
        return reply

    async def _verify(self) -> None:
        written = (await self._cluster.read(f"/v1/kv/{self._folder}?keys&consistent")).json()
        statuses = [self._statuses[key] for key in written]
        self._demand(429 not in statuses, "a refused write was executed")
        goodput = statuses.count(200) / (_CAPACITY * _SECONDS)
        self._cluster.note("goodput", f"{goodput:.0%}; {statuses.count(0)} writes in vain")
        self._demand(goodput >= 0.8, f"the goodput is {goodput:.0%} of the capacity")
