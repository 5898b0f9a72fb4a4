"""A drill that leaves a client agent only a server with an older state."""

import asyncio

from registry.agent.views.view import View
from registry.errors import RegistryError
from registry.state.kv import KvEntry, KvGet
from simulation.checks.recovery import Recovery
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.engine import Mishap
from simulation.faults.links import CUT

_PATH = "/v1/kv/lagging"
_QUERY = KvGet(key=b"lagging")

#: Long enough for the agent to try every server, and for the lagging one to miss its leader.
_CUT_S = 30


async def lagging_server(cluster: Cluster) -> None:
    """A view keeps its newer result at that server, tells its age, and resumes afterwards."""
    if len(cluster.servers) < 3:
        return
    client = cluster.clients[0]
    lagging = cluster.rng.choice(cluster.servers)
    others = [each for each in cluster.servers if each is not lagging]
    seen: list[tuple[bytes, float]] = []  # the view's value and age, twice a second

    async def read() -> None:
        view: View[KvEntry | None] | None = None
        while True:
            await asyncio.sleep(0.5)
            try:
                view = view or await client.views.open(_QUERY, "")
            except RegistryError:
                continue
            seen.append((view.result.value.value if view.result.value else b"", view.age_s))

    async def write(value: bytes) -> None:
        async def error() -> str:
            if (value, 0.0) in seen[-1:]:
                return ""
            await cluster.http(cluster.rng.choice(others), "PUT", _PATH, value)
            return f"a view has {seen[-1:]}, not {value!r}"

        await cluster.within(120, "view", error)

    def cut_from_others(agent: Agent) -> list[tuple[Agent, Agent]]:
        return [link for each in others for link in ((agent, each), (each, agent))]

    reading = client.process.spawn(read())
    await write(b"1")
    with (
        cluster.network.disturbed(cut_from_others(lagging), CUT),
        cluster.engines.disturbed([lagging], Mishap.REFUSED),
    ):
        await write(b"2")
        with cluster.network.disturbed(cut_from_others(client), CUT):
            await asyncio.sleep(_CUT_S)
            # Clocks drift, and the last contact may have been a moment before the cut.
            if not 0.8 * _CUT_S < seen[-1][1] < 1.5 * _CUT_S:
                cluster.fail("view", f"after {_CUT_S} s without a leader, its age is {seen[-1][1]}")
    await Recovery(cluster).verify()
    await write(b"3")
    client.process.call_soon(reading.cancel)
    if (values := [value for value, _ in seen]) != sorted(values):
        cluster.fail("view", f"it goes back to the state of {lagging.name}")
    cluster.note("lagging server passed")
