"""A server that does not answer is "unreachable" at once, while gossip still lists it as alive."""

from typing import Any

import pytest

from simulation.cluster.cluster import Cluster


async def lose_one_server_after_another(cluster: Cluster) -> None:
    (client,) = cluster.clients

    async def read(path: str) -> Any:
        return (await cluster.http(client, "GET", path, limit_s=60)).json()

    async def ask(query: str = "") -> Any:
        return await read(f"/v1/internal/ui/leader{query}")

    async def states() -> list[str]:
        outage = (await ask())["Outage"]
        return [each["Status"] for each in outage["Servers"]] if outage else []

    async def leader_remains() -> str:
        return "" if await states() else "there is a leader"

    async def peers_are_missing() -> str:
        return "" if len(await read("/v1/status/peers")) == 3 else "no"

    await cluster.within(60, "three servers", peers_are_missing)
    led = {"Outage": None, "Address": await read("/v1/status/leader")}
    assert await ask("?probe") == led | {"Silent": []}
    first, second, last = sorted(cluster.servers, key=lambda each: each is cluster.leader())
    first.crash(loses_power=True)
    assert await ask("?probe") == led | {"Silent": [f"{first.ip}:8300"]}
    assert await ask() == led | {"Silent": []}

    second.crash(loses_power=True)
    await cluster.within(30, "the loss of the quorum", leader_remains)
    assert (await states()).count("alive") == 1
    last.crash(loses_power=True)
    assert "alive" not in await states()
    for server in cluster.servers:
        server.start()


@pytest.mark.simulated_cluster(seeds="0", engine="raft")
def test_a_server_that_does_not_answer_is_not_alive(simulated_cluster: Any) -> None:
    simulated_cluster.play(lose_one_server_after_another)
