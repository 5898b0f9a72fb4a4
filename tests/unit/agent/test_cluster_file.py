"""The file in which a client agent remembers its cluster."""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from registry.agent.gossip import cluster_file
from registry.agent.gossip.cluster_file import ClusterFile
from registry.membership.agent_tags import SERVER_ROLE, with_cluster
from registry.values.members import Member
from support.timing.waiting import until

CLUSTER = "adf4238a-882b-9ddc-4a9d-5b6758e4159e"
SERVER = Member("s1", "10.0.0.1", 8301, with_cluster({"role": SERVER_ROLE}, CLUSTER))
CLIENT = Member("c1", "10.0.1.1", 8301, with_cluster({}, CLUSTER))


async def test_nothing_is_stored_before_the_agent_has_entered_the_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An agent that is leaving never enters it, and a file without an id would stop its start."""
    written: list[bytes] = []
    monkeypatch.setattr(cluster_file, "write_checksummed", lambda _, data: written.append(data))
    file = ClusterFile("c1", tmp_path)
    complete = f"{CLUSTER}\n10.0.0.1:8301 s1\n".encode()
    async with asyncio.TaskGroup() as group:
        file.member_changed(SERVER)
        storing = group.create_task(file.run())
        await asyncio.sleep(0)  # its first step
        file.member_changed(CLIENT)
        file.member_changed(SERVER)
        await until(lambda: complete in written)
        storing.cancel()
    assert written == [complete]


def test_the_former_servers_stay_until_a_new_one_is_seen() -> None:
    """Otherwise an agent is stranded if blank servers lose their disks again before that."""
    file = ClusterFile("c1", None)
    new = CLUSTER.replace("a", "b")
    for member in (CLIENT, SERVER, replace(CLIENT, tags=with_cluster({}, new))):
        file.member_changed(member)
    assert (file.id, list(file.servers)) == (new, ["s1"])
    file.member_changed(replace(SERVER, name="s2", tags=with_cluster(SERVER.tags, new)))
    assert list(file.servers) == ["s2"]
