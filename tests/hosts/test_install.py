"""`install.md` on hosts. The fixture `hosts` has followed it up to the running cluster."""

import json

import pytest

from support.hosts.installation import SERVERS, Installation
from support.hosts.lab import Host
from tools.docs.blocks import Block, recipe

pytestmark = pytest.mark.campaign

PACKAGES = {"web-1": ["nodejs", "default-jre-headless"]}


def test_a_host_needs_no_python(hosts: Installation) -> None:
    assert hosts["a"].attempt("command -v python3").returncode
    assert hosts.admin("registry members").count("alive") == 4


def test_a_server_returns_after_a_reboot(hosts: Installation) -> None:
    hosts.admin("registry kv put before reboot")
    hosts["b"].reboot()
    hosts.wait_until_green()
    on_b = "registry kv get -http-addr=https://10.0.0.2:8501 -stale before"
    assert hosts.admin(on_b) == "reboot"


def test_checks_in_node_js_and_java_run_under_the_unit(hosts: Installation) -> None:
    web = hosts["web-1"]
    programs = {
        "node": ["node", "-e", "for (let i = 0; i < 1e7; i++); console.log('node has run')"],
        "java": ["java", "-Xcomp", "-version"],
    }
    checks = [{"name": name, "args": args, "interval": "5s"} for name, args in programs.items()]
    service = {
        "name": "compiled",
        "checks": checks,
        "token": hosts.token("-service-identity=compiled"),
    }
    settings = {"enable_local_script_checks": True, "service": service}
    web.write("/etc/registry.d/compiled.json", json.dumps(settings))
    hosts.restart([web])
    passing = "registry watch -type=service -service=compiled -passingonly=true"
    assert "Runtime Environment" in hosts.wait_for(passing, "node has run")
    web.run("rm /etc/registry.d/compiled.json")


def edit_unit(host: Host, lines: Block) -> None:
    """Do what `systemctl edit registry` does."""
    host.write(f"/etc/systemd/system/registry.service.d/{lines.marks['hosts']}.conf", lines.text)
    host.run("systemctl daemon-reload")


def test_a_drop_in_gives_scripts_what_the_unit_forbids(hosts: Installation) -> None:
    web = hosts["web-1"]
    scripts = {
        "write": "touch /mnt/backups/file",
        "pgrep": "pgrep -x sshd",
    }
    checks = [
        {"name": name, "args": ["sh", "-c", f"{script} || exit 1"], "interval": "1s"}
        for name, script in scripts.items()
    ]
    settings = {"enable_local_script_checks": True, "checks": checks}
    web.write("/etc/registry.d/scripts.json", json.dumps(settings))
    web.run("install -d -o registry -m 700 /mnt/backups")
    token = hosts.admin("cat registry-cluster/admin/management.token")

    def wait_until_all_are(status: str) -> None:
        web.wait_for(
            f"curl -fsS -H 'X-Consul-Token: {token}' 127.0.0.1:8500/v1/agent/checks?pretty"
            f""" | grep -c '"Status": *"{status}"'""",
            str(len(scripts)),
        )

    hosts.restart([web])
    wait_until_all_are("warning")  # the status of a script that exits with 1
    edit_unit(web, recipe("wider-unit"))
    hosts.restart([web])
    wait_until_all_are("passing")
    web.run("rm /etc/registry.d/scripts.json")


def test_dns_answers_on_port_53(hosts: Installation) -> None:
    web = hosts["web-1"]
    web.write("/etc/registry.d/dns.json", '{"ports": {"dns": 53}}')
    edit_unit(web, recipe("port-53"))
    web.follow(recipe("restart-by-signal"))
    web.run("echo nameserver 127.0.0.1 >/etc/resolv.conf")
    web.wait_for("getent hosts b.node.consul", "10.0.0.2")


def test_the_plugin_saves_backups_that_can_be_restored(hosts: Installation) -> None:
    hosts.admin("registry kv put shop/currency EUR")
    shared = hosts.lab.directory / "registry-cluster/server.json"
    settings = json.loads(shared.read_text()) | json.loads(recipe("backup-settings").text)
    shared.write_text(json.dumps(settings))
    for name in SERVERS:
        hosts.desk.run(f"scp -p registry-cluster/hosts/{name}/* root@{name}:/etc/registry.d/")
    hosts.desk.follow(recipe("backup-status"))
    hosts.wait_until_green()

    file = hosts.admin("registry backup status | awk '$1 == \"File\" {print $2}'")
    hosts.admin(f"scp root@{file} backup.snap; registry kv delete shop/currency")
    hosts.admin("registry snapshot restore backup.snap")
    assert hosts.admin("registry kv get shop/currency") == "EUR"


def test_added_hosts_join_and_get_their_tokens_again_after_a_restore(hosts: Installation) -> None:
    added = [hosts.add_host(name) for name in ("d", "web-2")]
    hosts.desk.follow(recipe("add-hosts"))
    for host in added:
        hosts.desk.run(
            f"scp -p registry-cluster/hosts/{host.name}/* root@{host.name}:/etc/registry.d/"
        )
        host.run("chown -R registry: /etc/registry.d && systemctl enable --now registry")
    hosts.admin("registry init -create-tokens")
    hosts.wait_for("registry status", "Servers: 4 of 4 alive")
    hosts.wait_for("registry catalog nodes", "10.0.0.6")

    hosts.admin("registry snapshot restore backup.snap")
    assert "web-2" not in hosts.admin("registry acl token list")
    hosts.admin("registry init -create-tokens")
    assert "Agent web-2" in hosts.admin("registry acl token list")
    hosts.wait_for("registry status", "Servers: 4 of 4 alive")


def test_a_secured_cluster_runs_on_one_machine(hosts: Installation) -> None:
    laptop = hosts.add_host("laptop")
    laptop.follow(recipe("try-cluster"))
    laptop.run("curl -fsS http://127.0.0.11:8500/ui/")
    laptop.terminal.run("kill $(cat registry-cluster/data/*.pid) && wait", [])
