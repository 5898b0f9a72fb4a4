"""A drill in which the state of one server differs from the log."""

from registry.storage.keys import STATE, encode_parts
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch
from simulation.checks.recovery import Recovery
from simulation.cluster.cluster import Cluster

_PATH = "/v1/operator/compare"


async def planted_difference(cluster: Cluster) -> None:
    """The comparison in the background names the server, and a restore of a snapshot mends it."""
    if len(cluster.servers) < 3:
        return
    await Recovery(cluster).verify()
    archive = await cluster.read("/v1/snapshot")
    victim = cluster.rng.choice(cluster.servers)
    batch = Batch()
    batch.put(STATE + encode_parts("planted", "row"), b"")
    cluster.has_planted_difference = True
    MemoryStore.write(victim.store, batch)  # unseen by the hash of the check `Replicas`

    async def found_error() -> str:
        servers = (await cluster.read(_PATH)).json()["Servers"]
        found = {each["ID"]: each["Tables"] for each in servers if each["Status"] == "different"}
        return "" if found == {victim.driver.server_id: ["planted"]} else f"reported: {servers}"

    async def mended_error() -> str:
        reply = await cluster.http(cluster.any_agent(), "PUT", _PATH)
        servers = reply.json()["Servers"] if reply.status == 200 else ()
        return "" if {each["Status"] for each in servers} == {"equal"} else f"reported: {reply}"

    await cluster.within(120, "planted difference", found_error)
    await cluster.put("/v1/snapshot", archive.body)
    await cluster.within(60, "planted difference", mended_error)
    cluster.note("planted difference found", victim.name)
