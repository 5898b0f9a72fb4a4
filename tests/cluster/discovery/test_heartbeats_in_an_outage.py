"""With access control, heartbeats, probes and local aliases work while the servers are away."""

from functools import partial
from pathlib import Path

import pytest

from registry.agent.views.views_file import token_digest
from registry.client import AgentUnreachable
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import wait_until

pytestmark = pytest.mark.slow

ROOT = {"token": "root"}
CONFIG = {
    "acl": {
        "enabled": True,
        "default_policy": "deny",
        "token_ttl": "1ms",
        "tokens": {"initial_management": "root", "agent": "root", "default": "root"},
    },
    "performance": {"rpc_hold_timeout": "10m"},  # a request that waits for a server times out
}


def test_a_heartbeat_waits_for_no_server(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, servers=1, clients=1, config=CONFIG) as cluster:
        server, agent = cluster.agents

        def beat(token: dict[str, str]) -> int:
            return agent.client.put("/v1/agent/check/pass/c", token, accept=(200, 403)).status

        def token_for(service: str) -> dict[str, str]:
            body = {"ServiceIdentities": [{"ServiceName": service}]}
            made = agent.client.put("/v1/acl/token", ROOT, json_body=body)
            return {"token": made.json()["SecretID"]}

        wait_until(
            lambda: agent.client.get("/v1/acl/token/self", ROOT, accept=(200, 403)).status == 200,
            "access control",
        )
        own, colleague, stranger = map(token_for, ("web", "web", "other"))
        web = {"Name": "web", "Check": {"CheckID": "c", "TTL": "4s"}}
        agent.client.put("/v1/agent/service/register", own, json_body=web)
        assert [beat(each) for each in (own, colleague, stranger)] == [200, 200, 403]
        revoked = token_for("db")
        db = {"Name": "db", "Check": {"CheckID": "d", "TTL": "4s"}}
        agent.client.put("/v1/agent/service/register", revoked, json_body=db)
        accessor = agent.client.get("/v1/acl/token/self", revoked).json()["AccessorID"]
        agent.client.delete(f"/v1/acl/token/{accessor}", ROOT)
        of_db = partial(agent.client.put, "/v1/agent/check/pass/d", revoked, accept=(200, 403))
        wait_until(lambda: of_db().status == 403, "the revocation")
        demoted = token_for("mail")
        mail = {"Name": "mail", "Check": {"CheckID": "m", "TTL": "4s"}}
        agent.client.put("/v1/agent/service/register", demoted, json_body=mail)
        accessor = agent.client.get("/v1/acl/token/self", demoted).json()["AccessorID"]
        agent.client.put(f"/v1/acl/token/{accessor}", ROOT, json_body={"ServiceIdentities": []})
        of_mail = partial(agent.client.put, "/v1/agent/check/pass/m", demoted, accept=(200, 403))
        wait_until(lambda: of_mail().status == 403, "the loss of the permission")
        alias = {"Name": "sidecar", "Check": {"AliasService": "web"}}
        agent.client.put("/v1/agent/service/register", ROOT, json_body=alias)
        file = agent.data_dir / "views"
        last = token_digest(demoted["token"])
        wait_until(lambda: file.exists() and last in file.read_bytes(), "the stored tokens")

        def probe(service: str) -> int:
            path = f"/v1/agent/health/service/name/{service}"
            return agent.client.get(path, stranger, accept=(200, 429, 503)).status

        server.kill()
        wait_until(lambda: beat(own) == probe("web") == 200, "a probe")
        assert of_mail().status == 403
        with pytest.raises(AgentUnreachable):  # it waits for a server
            of_db(timeout=3)
        assert [beat(each) for each in (own, colleague, stranger)] == [200, 200, 403]
        agent.kill()
        agent.start(wait=False)
        wait_until(
            lambda: agent.log_path.read_text().count("==> Consul agent running!") == 2, "the start"
        )
        assert [beat(each) for each in (own, stranger)] == [200, 403]
        wait_until(lambda: beat(own) == probe("sidecar") == 200, "the alias")
        agent.client.put("/v1/agent/check/fail/c", own)
        wait_until(lambda: probe("sidecar") == 503, "the alias to follow")
