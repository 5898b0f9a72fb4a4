"""The judge of the migration, on Consul alone: it passes a sound fleet, and notices each harm."""

from pathlib import Path

import pytest

from registry.testing.process import wait_until
from support.from_consul.consul_fleet import Fleet

pytestmark = pytest.mark.slow


def test_each_harm_is_noticed(tmp_path: Path) -> None:
    with Fleet(tmp_path, servers=1, clients=1) as fleet, fleet.under_load() as (load, lock):
        assert load.failures() + lock.failures() == []
        client = fleet.clients[0].client
        key = client.get("/v1/kv/load/consul-client1/", {"keys": True}).json()[0]
        load.wait_until_served()  # so the writer has recorded that key
        client.kv_delete(key)
        assert f"{key} is lost" in load.failures()

        wait_until(lambda: True in load.deleted.values(), "a deletion")
        key = next(key for key, is_done in load.deleted.copy().items() if is_done)
        client.kv_put(key, b"x")
        assert f"{key} is back" in load.failures()

        client.put("/v1/agent/check/fail/service:jobs")
        wait_until(lambda: "answers for jobs without" in load.failures()[-1], "a wrong answer")

        (session,) = client.get("/v1/session/list").json()
        client.put(f"/v1/session/destroy/{session['ID']}")
        assert session["ID"] in lock.failures()[0]
