"""A cluster of the real 1.0.0 that has used releases follows `registry/docs/from-1.0.md`."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from registry.client import ApiError, Client
from registry.server.leader import REAP_INTERVAL_SECONDS
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.upgrades.stored import config_for, retired_tables_in
from support.upgrades.versions import (
    CLIENT,
    Version,
    assert_equal_stores,
    cluster_of,
    make_leader,
    present_version,
    released_version,
)

pytestmark = pytest.mark.slow

APPLICATIONS = {
    "_shared": {"Default": {"region": "eu"}, "Profiles": {"prod": {"log": {"level": "warn"}}}},
    "web": {
        "Default": {
            "db": {"host": "db.${region}", "pool": 5, "url": "u:${db.password}@${db/host}"},
            "hosts": ["a", "${kv:team/smtp}"],
            "limits": {"example.com": 1.5, "none": None, "empty": {}},
            "texts": ["no", "1.10", "$${HOME}", "$${kv:team/smtp}", "${absent:-x}", "größe\n"],
            "smtp": {"port": "${kv:team/port}", "user": "${kv:team/absent:-mail}"},
            "token": "${kv:team/token}",
            "header": "${region} ${kv:team/token}",
            "version": "1.10",
        },
        "Profiles": {"prod": {"db": {"pool": 20}}, "dev": {}, "empty": {}},
        "Schema": {"properties": {"db": {"properties": {"pool": {"type": "integer"}}}}},
    },
}
BEFORE_THE_RELEASE = {
    "team/smtp": "mail.${not.a.reference}",
    "team/port?flags=1785950062": "25",
    "team/token?secret": "hush-1${x}",
    "config/web/default/db/password?secret": "hush-2",
}
BY_HAND = {
    "config/web/profile/prod/db/pool": "50",
    "config/web/profile/prod/db.password?secret": "hush-3",
    "config/web/profile/dev/more.yaml": "db: {password: plain}\nanswer: no",
    "config/web/instance/web-1/db/host": "near.${region}",
    "config/web/instance/web-1/own.json": '{"hosts": [1], "limits": {"example.com": 2}}',
    "config/web/instance/web-1/key?secret": "hush-4",
    "config/cart/default/a.properties": "a.b=1\na.c=2",
    "config/cart/default/a/c": "true",
    "config/cart/default/z.toml": "[z]\nx = '${kv:team/smtp}'",
    "config/spring/default/_ignore": "",
    "config/spring/default/group": "${PORT:80}",
}
READS = [
    *(f"web?profile={each}" for each in ("", "prod", "dev", "empty", "prod,dev", "dev,prod")),
    *("web?profile=prod&instance=web-1", "web?profile=prod&typed", "web?profile=unknown"),
    *("cart", "cart?profile=prod&typed", "spring"),
]

#: Two programs that print each value that they get for `a.b`, with the clients of 1.0.
FOLLOWER = """
import time
from registry_agent_client import SyncRegistry
with SyncRegistry() as registry:
    settings, last = registry.config("cart"), None
    while not time.sleep(0.05):
        if (value := settings.value["a"]["b"]) != last:
            print(last := value, flush=True)
"""
PROGRAMS = {
    "client": ["-c", FOLLOWER],
    "exec": shlex.split("-m registry appconfig exec -app=cart -- sh -c 'echo $A_B; sleep 1h'"),
}


def start_programs(old: Version, agent: AgentProcess, stack: ExitStack) -> list[Path]:
    """Return the files with their output."""
    variables = {"PYTHONPATH": str(old.site / CLIENT), "REGISTRY_HTTP_ADDR": agent.http_address}
    for name, words in PROGRAMS.items():
        with (old.site / name).open("w") as output:
            command = [sys.executable, *words]
            program = subprocess.Popen(
                command, cwd=old.site, env=os.environ | variables, stdout=output
            )
        stack.callback(stack.enter_context(program).terminate)
    return [old.site / name for name in PROGRAMS]


def wait_for_output(files: list[Path], text: str) -> None:
    def printed() -> set[str]:
        return {each.read_text() for each in files}

    wait_until(lambda: printed() == {text}, lambda: f"{text!r}, not {printed()}", seconds=90)


def served(client: Client) -> dict[str, Any]:
    responses = {each: client.get(f"/v1/appconfig/{each}", accept=(200, 404)) for each in READS}
    return {each: it.json() if it.status == 200 else 404 for each, it in responses.items()}


def put_keys(client: Client, keys: dict[str, str]) -> None:
    for key, value in keys.items():
        assert client.put(f"/v1/kv/{key}", body=value.encode()).json()


@contextmanager
def cluster_of_1_0(root: Path) -> Iterator[tuple[AgentCluster, Version, Version]]:
    old, new = released_version(root / "old"), present_version(root / "new")
    config = config_for(root)
    secrets = {"secrets": config.pop("secrets")}
    cluster = cluster_of(root, [old] * 4, config)
    for server in cluster.servers:
        server.write_config("30-secrets.json", secrets)
    with cluster:
        yield cluster, old, new
    assert "Traceback" not in "".join(each.log_path.read_text() for each in cluster.agents)


def restart(agent: AgentProcess, version: Version, *, wait: bool = True) -> None:
    agent.stop()
    version.install(agent)
    agent.start(wait=wait)


def test_export_upgrade_apply(tmp_path: Path) -> None:
    files = tmp_path / "config"
    with cluster_of_1_0(tmp_path) as (cluster, old, new), ExitStack() as programs:
        server, agent = cluster.servers[0], cluster.clients[0]
        put_keys(agent.client, BEFORE_THE_RELEASE)
        agent.client.put("/v1/release/apply", json_body={"Applications": APPLICATIONS})
        put_keys(agent.client, BY_HAND)
        before, keys = served(agent.client), agent.client.kv_list("")
        assert list(before.values()).count(404) == 2
        wait_for_output(outputs := start_programs(old, agent, programs), "1\n")

        printed = agent.run("release", "migrate", str(files))
        assert "hosts of web (default) no longer follows the key team/smtp" in printed
        assert "hush" not in printed + "".join(each.read_text() for each in files.glob("*/*"))

        for each in cluster.servers:
            assert_equal_stores(cluster.servers)
            restart(each, new)
        wait_until(
            lambda: not retired_tables_in(server.client),
            "the end of the retired rows",
            seconds=3 * REAP_INTERVAL_SECONDS,
        )
        assert set(served(server.client).values()) == {404}
        report = {"Instance": "web-1"}
        for method, path, body in (("GET", "web", None), ("PUT", "web/running", report)):
            with pytest.raises(ApiError, match=r"config server of 1\.0: upgrade this agent"):
                agent.client.request(method, f"/v1/appconfig/{path}", json_body=body)

        restart(agent, new)  # earlier than the guide says, so its programs also get 404
        assert "hush" not in server.run("release", "migrate", "-apply", str(files))
        after = served(agent.client)
        for path in (each for each in READS if each.startswith("web") and before[each] != 404):
            assert after[path].pop("kv_team_token") == "hush-1${x}"
        assert after == before
        assert b"hush" not in agent.client.get("/v1/appconfig/web?instance=web-1&masked").body
        assert agent.client.kv_list("") == keys
        server.run("release", "plan", str(files))  # no changes
        server.run("release", "set", "cart", "a.b=2")
        wait_for_output(outputs, "1\n2\n")

        # The log of 1.0 was short enough to be sent from its start, with the release in it.
        blank = cluster.followers()[0]
        blank.stop()
        shutil.rmtree(blank.data_dir)
        blank.start()
        assert_equal_stores(cluster.servers)


def test_a_server_stops_for_a_release_of_1_0_and_loses_nothing(tmp_path: Path) -> None:
    with cluster_of_1_0(tmp_path) as (cluster, old, new):
        server, client = cluster.followers()[0], cluster.leader().client

        def stops_and_recovers(reason: str) -> None:
            wait_until(lambda: not server.is_running, "the stop")
            assert f"{reason}, which only version 1.0 can apply. Start" in server.log_tail()
            restart(server, old)
            assert_equal_stores(cluster.servers)

        def upgrade_as_follower() -> None:
            restart(server, new)
            make_leader(cluster, next(each for each in cluster.servers if each is not server))

        service = {"Node": "far", "Address": "192.0.2.1", "Service": {"Service": "web"}}
        client.put("/v1/catalog/register", json_body=service)
        upgrade_as_follower()
        canary = {"Instances": ["web"], "Timeout": "24h"}
        body = {"Applications": {"web": {"Default": {"a": 1}}}, "Canary": canary}
        client.put("/v1/release/apply", json_body=body)
        stops_and_recovers("has the command release-apply")

        restart(server, new, wait=False)
        stops_and_recovers("the state has a running canary")

        client.put("/v1/release/promote/1")
        assert_equal_stores(cluster.servers)
        upgrade_as_follower()
        assert server.client.get("/v1/kv/config/web/default/a?raw&stale").body == b"1"
        assert_equal_stores(cluster.servers)
