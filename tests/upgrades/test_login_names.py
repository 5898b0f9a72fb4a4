"""Records name a login only after the finish, so that servers of 0.13 store the same rows."""

from pathlib import Path

import pytest

from registry.client import Client, Settings
from registry.testing.process import AgentProcess, wait_until
from support.access.issuer import Issuer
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

CONFIG = {"acl": {"enabled": True, "tokens": {"master": "root", "default": "root"}}}
DESCRIPTION = "token created via login"


def test_a_login_is_named_from_the_finish_on(tmp_path: Path) -> None:
    old = former_version(tmp_path / "old", "0.13.0")
    new = present_version(tmp_path / "new")
    issuer = Issuer()
    with cluster_of(tmp_path, [new, old, old, old], CONFIG) as cluster:
        first, second, third = cluster.servers
        admin = first.client
        method = {"Name": "sso", "Type": "jwt", "TokenNameFormat": "Ms ${value.name}"}
        admin.put("/v1/acl/auth-method", json_body=method | {"Config": issuer.config})
        rule = {"AuthMethod": "sso", "BindType": "policy", "BindName": "global-management"}
        admin.put("/v1/acl/binding-rule", json_body=rule)
        login = {"AuthMethod": "sso", "BearerToken": issuer.token("ada")}
        token = admin.request("POST", "/v1/acl/login", json_body=login).json()
        ada = Client(Settings(address=first.http_address, token=token["SecretID"]))

        def switch(version: Version, *agents: AgentProcess) -> None:
            for agent in agents:
                version.install(agent)
                assert not agent.stop_for_restart()
                agent.start()
                wait_until(cluster.is_whole, "the whole cluster", seconds=60)

        def author(stage: str, leader: AgentProcess) -> str:
            make_leader(cluster, leader)
            wait_until(cluster.is_whole, "the whole cluster", seconds=60)
            ada.put(f"/v1/acl/token/{token['AccessorID']}", json_body=token | {"Name": ""})
            ada.put(f"/v1/acl/token/{token['AccessorID']}", json_body=token)
            ada.put("/v1/release/apply", json_body={"Files": {"web/default.yaml": f"a: {stage}"}})
            assert_equal_stores(cluster.servers)
            releases = ada.get("/v1/release/list").json()
            return str(max(releases, key=lambda it: it["Number"])["Author"]["Description"])

        assert author("new-leader", first) == author("old-leader", second) == DESCRIPTION
        switch(new, second, third)
        assert author("open", first) == DESCRIPTION
        switch(old, first)
        assert author("back", first) == DESCRIPTION
        switch(new, first, *cluster.clients)
        finish_upgrade(first)
        assert author("finished", first) == "Ms ada (ada)"
