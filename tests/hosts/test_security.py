"""The hand-written configuration of `security.md`, on hosts that `registry init` has not set up."""

import json
import re
from pathlib import Path

import pytest

from support.hosts.installation import CLIENT, SERVERS, Installation, build_of
from support.hosts.lab import Lab
from tools.docs.blocks import recipe

pytestmark = pytest.mark.campaign

HTTPS = "curl -fsS --cacert consul-agent-ca.pem --connect-to ::10.0.0.1: https://localhost:8501"
CERTIFICATE = "--cert dc1-cli-consul-0.pem --key dc1-cli-consul-0-key.pem"


def configure_by_hand(hosts: Installation) -> None:
    desk = hosts.desk
    desk.run(f"tar -xzf {hosts.archive}; mkdir bin")
    desk.run(f"ln -s ../{build_of(hosts.archive)}/bin/registry bin/")
    desk.follow(recipe("own-keys"))
    desk.run("registry tls cert create -server; registry tls cert create -server")
    common = recipe("every-agent").replacing("GOSSIP KEY", desk.run("cat gossip.key")).text
    additions = {CLIENT: "auto_encrypt { tls = true }\n"}
    for number, name in enumerate(SERVERS):
        additions[name] = recipe("every-server").replacing("consul-0", f"consul-{number}").text
    for name, own in additions.items():
        hosts[name].write("/etc/registry.d/common.hcl", common)
        hosts[name].write("/etc/registry.d/own.hcl", own)
        files = " ".join(re.findall(r'"/etc/registry.d/(.*)"', common + own))
        desk.run(f"scp -p {files} root@{name}:/etc/registry.d/")
        hosts[name].run("chown -R registry: /etc/registry.d; systemctl enable --now registry")


def test_the_recommended_configuration_closes_a_cluster(lab: Lab, archive: Path) -> None:
    hosts = Installation(lab, archive)
    server, *_, web = (hosts.add_host(name) for name in (*SERVERS, CLIENT))
    configure_by_hand(hosts)
    management = json.loads(server.wait_for("registry acl bootstrap -format=json"))["SecretID"]
    admin = f"REGISTRY_HTTP_TOKEN={management} registry"
    for name, host in lab.hosts.items():
        created = server.run(f"{admin} acl token create -node-identity={name}:dc1 -format=json")
        tokens = {"acl": {"tokens": {"agent": json.loads(created)["SecretID"]}}}
        host.write("/etc/registry.d/token.json", json.dumps(tokens), "600", "registry")
    server.wait_for(f"{admin} status", "Servers: 3 of 3 alive")
    web.wait_for(f"{admin} kv put from the-client")
    web.run(f"{admin} release set web -force -secret db.password=-", b"hunter2")

    assert b"403" in web.attempt("registry kv put from anybody").stderr
    assert "/v1/kv/from" in web.run("cat /var/log/registry/audit*")
    assert "8300" in lab.desk.run(f"{HTTPS}/v1/status/leader {CERTIFICATE}")
    assert lab.desk.attempt(f"{HTTPS}/v1/status/leader").returncode
    assert lab.desk.attempt("curl http://10.0.0.1:8500/v1/status/leader").returncode
