"""A new server and a real Consul server stay out of each other's pool."""

from pathlib import Path

import pytest

from registry.client import ApiError
from registry.testing.agent_cluster import alive_seen_by
from registry.testing.process import AgentProcess, wait_until
from support.access.authorities import ENCRYPT
from support.from_consul.consul import ConsulAgent, joining

pytestmark = pytest.mark.slow

REFUSALS = [f"Consul servers are alive in that pool ({name})" for name in ("old", "old.dc1")]


@pytest.mark.parametrize("disabled", [[], ["from_consul"]], ids=["enabled", "disabled"])
def test_a_server_with_the_old_configuration_stays_out(tmp_path: Path, disabled: list[str]) -> None:
    with ConsulAgent(tmp_path / "old", name="old", config=ENCRYPT) as old:
        wan = {"retry_join_wan": [f"{old.address}:{old.ports['serf_wan']}"]}
        config = ENCRYPT | joining(old) | wan | {"plugins": {"disable": disabled}}
        with AgentProcess(tmp_path / "new", name="new", config=config) as new:
            wait_until(lambda: all(text in new.log_tail(10**6) for text in REFUSALS), new.log_tail)
            for port in new.ports["serf_lan"], f"{new.ports['serf_wan']}?wan=1":
                with pytest.raises(ApiError, match="registry docs from-consul"):
                    old.client.put(f"/v1/agent/join/{new.address}:{port}")
            assert (alive_seen_by(old), alive_seen_by(new)) == ({"old"}, {"new"})
            assert len(old.client.get("/v1/agent/members", {"wan": 1}).json()) == 1
            assert len(old.client.get("/v1/status/peers").json()) == 1
