"""`registry-vault` with a real Vault, a real cluster, and programs that follow their secrets."""

import gzip
import subprocess
import sys
from base64 import b64encode
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from registry.testing import AgentCluster, wait_until
from support.access.guarded import ACL, ROOT, GuardedThread, rules
from support.access.secrets import inflated
from support.leaks.cluster import new_key, write_keys
from support.platforms.vault import running_vault
from support.plugins.packages import PLUGINS

pytestmark = pytest.mark.slow

TOKEN = "7c1f6a52-93be-4d07-8a41-5e20c9d3b6f8"
FIRST, GOOD, WRONG, LAST = (f"{it}-Zq81xKd0" for it in ("first", "good", "wrong", "last"))

#: It prints each password that it tries, and its check fails with a wrong password.
APPLICATION = """
import sys, threading
from registry_agent_client import SyncRegistry

def can_log_in():
    password = settings.value["db"]["password"]
    print(password, flush=True)
    return not password.startswith("wrong")

address, token, name = sys.argv[1:]
with SyncRegistry(address, token=token) as registry:
    settings = registry.config("web", profile="prod", instance=name)
    with registry.service("web", id=name, ttl="3s", check=can_log_in):
        threading.Event().wait()
"""


def test_rotations_with_a_sealed_vault_and_a_new_leader(tmp_path: Path) -> None:
    answers: set[str] = set()
    outputs = [tmp_path / "web-1", tmp_path / "web-2"]

    def read(path: str) -> Any:
        """None during an election."""
        answer = api.send(f"GET {path}")
        answers.add(answer.text)
        return answer.json() if answer.status == 200 else None

    def log() -> str:
        return f"{states()} {read('operator/findings')} {cluster.leader().log_tail()}"

    def states() -> dict[int, str]:
        return {it["Number"]: it["Applications"][0]["State"] for it in read("release/list") or ()}

    def wait_for_finding(text: str) -> None:
        wait_until(lambda: text in str(read("operator/findings")), log)

    def all_run(release: int, password: str) -> bool:
        status = read("release/status/web") or {"Instances": []}
        running = [it.get("Release") for it in status["Instances"] if it["Health"] == "passing"]
        uses_it = all(each.read_text().endswith(f"{password}\n") for each in outputs)
        return uses_it and running == [release, release]

    def rotate(release: int, password: str) -> None:
        vault.put("web/prod", {"db.password": password})
        wait_until(lambda: states().get(release) == "waiting", log)
        assert password not in api.send("GET appconfig/web?profile=prod").text
        assert api.send(f"PUT release/approve/{release}", TOKEN).status == 403
        api.ok(f"PUT release/approve/{release}")

    with ExitStack() as stack:
        vault = stack.enter_context(running_vault(tmp_path))
        path = {"path": "web/prod", "application": "web", "profile": "prod", "token": TOKEN}
        config = {
            "acl": ACL | {"default_policy": "allow"},
            "log_level": "debug",
            "plugins": {"settings": {"registry_vault": vault.settings(path)}},
        }
        arguments = [f"-plugin-dir={PLUGINS / 'registry-vault'}"]
        cluster = AgentCluster(tmp_path, clients=1, config=config, arguments=arguments)
        key_file = write_keys(tmp_path / "keys", new_key())
        for server in cluster.servers:
            server.write_config("secrets.json", {"secrets": {"key_file": key_file}})
        stack.enter_context(cluster)
        (client,) = cluster.clients
        api = GuardedThread("client", client.http_address, [])
        stack.callback(lambda: [each.close() for each in api.idle])
        policy = api.issue(rules(key="config/web/:write approvals/:write")).policy
        api.ok("PUT acl/token", body={"SecretID": TOKEN, "Policies": [{"ID": policy}]})
        manifest = "profiles: [prod]\nrollout: {bake: 1s, grace: 1s, approval: [prod]}"
        files = {"registry.yaml": manifest, "web/default.yaml": "motto: in-the-clear"}
        api.ok("PUT release/apply", body={"Files": files})
        api.ok("PUT release/approve/1", TOKEN)
        rotate(2, FIRST)
        wait_until(lambda: states().get(2) in ("applied", "untried"), log)
        for each in outputs:
            command = [sys.executable, "-c", APPLICATION, client.http_address, ROOT, each.name]
            program = subprocess.Popen(command, stdout=stack.enter_context(each.open("w")))
            stack.callback(stack.enter_context(program).kill)
        wait_until(lambda: all_run(2, FIRST), log)

        rotate(3, GOOD)
        wait_until(lambda: states().get(3) == "promoted" and all_run(3, GOOD), log)
        assert "vault-releases" not in str(read("operator/findings"))

        rotate(4, WRONG)
        wait_until(lambda: states().get(4) == "failed" and all_run(3, GOOD), log)
        assert sum(WRONG in each.read_text() for each in outputs) == 1

        vault.ok("PUT sys/seal")
        wait_for_finding("is sealed")
        assert "is sealed" in client.run("status", f"-token={ROOT}", status=3)
        cluster.leader().kill()
        cluster.leader()
        vault.unseal()
        wait_for_finding("Version 3 of Vault's secret/web/prod was rolled back")
        assert max(states()) == 4

        vault.ok("POST secret/delete/web/prod", versions=[2, 3])
        wait_for_finding("Version 3 of Vault's secret/web/prod is deleted")
        assert max(states()) == 4
        assert api.ok("GET appconfig/web?profile=prod")["db"] == {"password": GOOD}

        rotate(5, LAST)
        wait_until(lambda: any(LAST in each.read_text() for each in outputs), log, seconds=60)

        for shown in ("timeline", "release/info/4", "release/diff/4", "release/rollout/web"):
            assert read(shown)
        answers.add(client.run("plugins", "info", f"-token={ROOT}", "registry_vault"))
        snapshot = inflated(gzip.decompress(api.send("GET snapshot").text.encode("latin-1")))
        logs = b"".join(each.log_path.read_bytes() for each in cluster.agents)
        assert b"in-the-clear" in snapshot
        for content in (snapshot, logs, "".join(answers).encode()):
            assert b"secret/web/prod v3" in content
            for secret in map(str.encode, (FIRST, GOOD, WRONG, LAST, vault.token)):
                assert secret not in content
                assert b64encode(secret) not in content
        assert TOKEN not in f"{logs!r} {answers}"
