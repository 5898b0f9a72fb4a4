"""A pause of version 0.12 stays a pause through the upgrade, and `resume` stays guarded."""

from pathlib import Path
from typing import Any

import pytest

from registry.client import Client
from registry.testing.process import AgentProcess, wait_until
from support.inputs.release_api import resume, rollback
from support.upgrades.stored import level_of_state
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

GOOD, BAD = 10, 1
CONFIG = {"restart_grace": "10m"}  # no busy machine needs this long


def send(client: Client, body: dict[str, Any]) -> Any:
    return client.put("/v1/release/apply", json_body=body).json()


def push(client: Client, app: str, text: str, **fields: Any) -> Any:
    return send(client, {"Files": {f"{app}/default.yaml": text}, "Repository": app, **fields})


def pause(client: Client, app: str) -> None:
    for price in (GOOD, BAD):
        push(client, app, f"price: {price}")
    send(client, rollback(app) | {"Message": "later run `registry release resume`"})


def end_a_rollout(client: Client, app: str) -> None:
    """Roll back without a message, so that each server words the reason by itself."""
    push(client, app, f"price: {GOOD}")
    instance = {"Node": "far", "Address": "192.0.2.1", "Service": {"Service": app}}
    client.put("/v1/catalog/register", json_body=instance)
    client.put(f"/v1/appconfig/{app}/running", json_body={"Instance": app, "Node": "far"})
    push(client, app, f"price: {BAD}", Rollout={"Timeout": "24h"})
    (ended,) = send(client, rollback(app))["Applications"]
    assert ended["State"] == "aborted"


def assert_guarded(client: Client, app: str, mark: str) -> None:
    """New files with the rolled-back value wait, and `resume` refuses them."""
    (stop,) = push(client, app, f"price: {BAD}\nmark: {mark}", Only=[app])["Stopped"]
    assert stop["Paused"]
    refused = client.request("PUT", "/v1/release/apply", json_body=resume(app), accept=(409,))
    assert "still have a rolled-back value in price" in refused.text
    assert client.get(f"/v1/appconfig/{app}").json() == {"price": GOOD}


def history(client: Client) -> dict[int, list[str]]:
    releases = client.get("/v1/release/list").json()
    return {it["Number"]: [each["State"] for each in it["Applications"]] for it in releases}


def actions(client: Client) -> dict[str, str]:
    entries = client.get("/v1/timeline?kind=release&limit=1000").json()["Entries"]
    return {each["ID"]: each["Action"] for each in entries}


def test_a_pause_lasts_through_the_upgrade_and_the_way_back(tmp_path: Path) -> None:
    old = former_version(tmp_path / "old", "0.12.0")
    new = present_version(tmp_path / "new")
    with cluster_of(tmp_path, [old] * 4, CONFIG) as cluster:
        first, second, third = cluster.servers
        paused: list[str] = []
        states: dict[int, list[str]] = {}
        events: dict[str, str] = {}

        def switch(version: Version, *agents: AgentProcess) -> None:
            for agent in agents:
                version.install(agent)
                assert not agent.stop_for_restart()
                agent.start()
                wait_until(cluster.is_whole, "the whole cluster", seconds=60)
                assert version.is_run_by(agent)

        def check(stage: str, *, leader: AgentProcess, through: AgentProcess) -> None:
            make_leader(cluster, leader)
            wait_until(cluster.is_whole, "the whole cluster", seconds=60)
            client = through.client
            assert history(client).items() >= states.items()
            assert actions(client).items() >= events.items()
            pause(client, stage)
            paused.append(stage)
            for app in paused:
                assert_guarded(client, app, stage)
            pause(client, forced := f"{stage}-forced")
            send(client, resume(forced, force=True))
            assert client.get(f"/v1/appconfig/{forced}").json() == {"price": BAD}
            pause(client, reverted := f"{stage}-reverted")
            push(client, reverted, f"price: {GOOD}", Only=[reverted])
            end_a_rollout(client, f"{stage}-ended")
            states.update(history(client))
            events.update(actions(client))
            assert_equal_stores(cluster.servers)

        check("old", leader=first, through=first)
        switch(new, first)
        check("old-leader", leader=second, through=first)
        check("new-leader", leader=first, through=second)
        switch(new, second, third)
        check("open", leader=first, through=first)
        switch(old, first, second, third)
        check("back", leader=first, through=first)
        switch(new, *cluster.agents)
        finish_upgrade(first)
        assert level_of_state(first.client) == new.level
        check("finished", leader=first, through=cluster.clients[0])
        push(first.client, "old", "price: 11")
        send(first.client, resume("old"))
        assert first.client.get("/v1/appconfig/old").json() == {"price": 11}
