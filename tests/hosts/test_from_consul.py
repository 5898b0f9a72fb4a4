"""`from-consul.md` on one host: a real Consul server moves to our unit, and back."""

import json
from pathlib import Path

import pytest

from support.hosts.installation import Installation
from support.hosts.lab import Host, Lab
from support.hosts.programs import from_conda
from tools.docs.blocks import Block, recipe
from tools.docs.terminal import steps_of

pytestmark = pytest.mark.campaign

FLAGS = "agent -config-dir=/etc/consul.d -data-dir=/var/lib/consul"
SERVER = {"server": True, "bootstrap_expect": 1, "connect": {"enabled": True}}
CONSUL_UNIT = f"""[Service]
User=consul
StateDirectory=consul
ExecStart=/usr/local/bin/consul {FLAGS}
[Install]
WantedBy=multi-user.target
"""
#: "With Consul's user, flags and files", and with the plugin's settings in a file of their own.
AS_CONSUL = f"""[Service]
User=consul
Group=consul
StateDirectory=consul
ExecStart=
ExecStart=/opt/registry-current/bin/registry {FLAGS} -config-file=/etc/bridge.json
"""
CLIENT = "-http-addr=127.0.0.2:8500"


@pytest.fixture(scope="module")
def host(lab: Lab, archive: Path) -> Host:
    """Consul's server on 127.0.0.1, and its client agent on 127.0.0.2."""
    program = from_conda("consul", "1.7.3")
    host = Installation(lab, archive).add_host("consul1", ["jq"])
    lab.desk.run(f"scp {program} root@consul1:/usr/local/bin/consul")
    settings = SERVER | {"bind_addr": "127.0.0.1", "disable_update_check": True}
    host.write("/etc/consul.d/consul.json", json.dumps(settings))
    host.write("/etc/systemd/system/consul.service", CONSUL_UNIT)
    host.write("/etc/systemd/system/registry.service.d/consul.conf", AS_CONSUL)
    host.write("/etc/bridge.json", recipe("bridge").text)
    host.run("""useradd --system consul; systemctl enable --now consul
        systemd-run consul agent -node=web-1 -bind=127.0.0.2 -client=127.0.0.2 \
            -retry-join=127.0.0.1 -retry-interval=1s -data-dir=/var/lib/client \
            -hcl=disable_update_check=true""")
    host.wait_for(f"consul kv put {CLIENT} app/colour red")
    return host


def type_as_root(host: Host, block: Block) -> str:
    """Run a block's commands, whose output on the page is that of a larger cluster."""
    return host.run("\n".join(step.command for step in steps_of(block)))


def test_the_check_and_the_rehearsal(host: Host) -> None:
    check = recipe("from-consul-check").replacing("consul1:8500 -token=…", "localhost:8500")
    host.wait_for("consul catalog nodes", "web-1")
    output = type_as_root(host, check)
    assert "need the bridge on every server: web-1" in output
    assert "blockers 0" in output
    host.follow(recipe("old-roots").replacing("OLD-SERVER", "localhost"))
    host.run("openssl x509 -noout -in ~ops/old-roots.pem")
    host.follow(recipe("rehearse"))
    host.terminal.run("registry kv get -http-addr=127.0.0.1:18500 app/colour", ["red"])
    host.terminal.run("kill $!; wait $!", [])


def test_the_server_moves_and_serves_consuls_client(host: Host) -> None:
    type_as_root(host, recipe("move-servers"))
    host.wait_for(f"consul kv get {CLIENT} app/colour", "red")
    host.wait_for(f"consul kv put {CLIENT} app/colour green")


def test_the_server_goes_back_with_the_newer_data(host: Host) -> None:
    host.run("""ssh-keygen -qt ed25519 -N '' -f ~/.ssh/id_ed25519
        cp ~/.ssh/id_ed25519.pub ~/.ssh/authorized_keys
        ssh-keyscan 127.0.0.1 >~/.ssh/known_hosts""")
    host.run("registry to-consul check")
    output = type_as_root(host, recipe("servers-back").replacing("server1", "localhost"))
    assert "The switch is complete." in output
    host.run("systemctl is-active consul")
    host.wait_for(f"consul kv get {CLIENT} app/colour", "green")
