"""A version with a new field, command and query runs beside servers of this version."""

from pathlib import Path

import pytest

from registry.client import ApiError
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register
from support.upgrades.stored import level_of_state
from support.upgrades.versions import (
    NEW_QUERY,
    NEW_WRITES,
    assert_equal_stores,
    cluster_of,
    finish_upgrade,
    make_leader,
    next_version,
    present_version,
    send,
)

pytestmark = [pytest.mark.slow, pytest.mark.fresh_interpreter]


def keepers(agent: AgentProcess, service: str) -> list[str | None]:
    found = agent.client.get(f"/v1/catalog/service/{service}?consistent").json()
    return [each.get("ServiceKeeper") for each in found]


def test_what_is_new_is_refused_by_name_and_works_after_the_upgrade(tmp_path: Path) -> None:
    old = present_version(tmp_path / "old")
    new = next_version(tmp_path / "new")
    with cluster_of(tmp_path, [new, old, old, new], {}) as cluster:
        first, *others, client = cluster.agents
        assert all(map(old.is_run_by, others))
        # First the leader refuses. Then the leader is older and would not notice: the senders do.
        for leader, requests in (
            (first, NEW_WRITES),
            (others[0], [*NEW_WRITES, ("NextQuery", NEW_QUERY)]),
        ):
            make_leader(cluster, leader)
            for agent in (first, client):
                for name, request in requests:
                    with pytest.raises(ApiError, match=f"server server[23] is too old for {name}"):
                        send(agent, request)
        register(client.client, "web", Keeper="bob")
        register(client.client, "plain")
        assert "sync blocked by an older server: service=web" in client.log_path.read_text()
        assert [keepers(first, name) for name in ("kept", "web", "plain")] == [[], [], [None]]
        assert_equal_stores(cluster.servers)

        for server in others:
            server.stop_for_restart()
            new.install(server)
            server.start()
        make_leader(cluster, others[1])
        assert level_of_state(first.client) == old.level
        finish_upgrade(client)
        wait_until(lambda: keepers(first, "web") == ["bob"], "the client's service", seconds=130)
        assert level_of_state(first.client) == new.level
        for _, request in NEW_WRITES:
            assert send(client, request)
        assert send(client, NEW_QUERY) is True
        assert keepers(first, "kept") == ["ann"]
        assert_equal_stores(cluster.servers)
        assert "3 of 3 servers equal" in client.run("operator", "compare")
