"""Spring's files of settings stay readable by name until the first release after the finish."""

from pathlib import Path

import pytest

from registry.testing.process import AgentProcess, wait_until
from support.inputs.release_api import rollback
from support.upgrades.versions import (
    Version,
    assert_equal_stores,
    cluster_of,
    finish_upgrade,
    former_version,
    make_leader,
    present_version,
)

pytestmark = [pytest.mark.slow, pytest.mark.fresh_interpreter]


def test_a_file_is_served_by_name_until_the_first_release_after_the_finish(tmp_path: Path) -> None:
    old = former_version(tmp_path / "old", "0.13.0")
    new = present_version(tmp_path / "new")
    with cluster_of(tmp_path, [new, old, old, old], {}) as cluster:
        first, second, third = cluster.servers

        def switch(version: Version, *agents: AgentProcess) -> None:
            for agent in agents:
                version.install(agent)
                assert not agent.stop_for_restart()
                agent.start()
                wait_until(cluster.is_whole, "the whole cluster", seconds=60)

        def statuses() -> set[int]:
            assert_equal_stores(cluster.servers)
            path, query = "/v1/appconfig/web", {"file": "web/web.yml"}
            agents = *cluster.servers, *cluster.clients
            return {each.client.get(path, query, accept=(200, 422)).status for each in agents}

        def release(stage: str, leader: AgentProcess) -> set[int]:
            make_leader(cluster, leader)
            wait_until(cluster.is_whole, "the whole cluster", seconds=60)
            files = {"web/web.yml": f"a: {stage}"}  # only 0.13.0 takes this for a sign of Spring
            first.client.put("/v1/release/apply", json_body={"Files": files})
            assert first.client.get("/v1/appconfig/web").json() == {"a": stage}
            return statuses()

        assert release("old-leader", second) == release("new-leader", first) == {200}
        switch(new, second, third)
        assert release("open", first) == {200}
        switch(old, first)
        assert release("back", first) == {200}
        switch(new, first, *cluster.clients)
        finish_upgrade(first)
        assert statuses() == {200}
        assert release("finished", first) == {422}
        first.client.put("/v1/release/apply", json_body=rollback())
        assert statuses() == {200}
