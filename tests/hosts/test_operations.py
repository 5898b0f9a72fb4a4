"""`operations.md`, `encryption.md` and `troubleshooting.md` on hosts."""

import json
import shlex

import pytest

from support.hosts.installation import Installation
from tools.docs.blocks import recipe

pytestmark = pytest.mark.campaign

PACKAGES = {"web-1": ["logrotate", "nginx-light", "rsyslog"]}


def test_nginx_serves_the_api_and_the_ui_under_a_prefix(hosts: Installation) -> None:
    web, visitor = hosts["web-1"], hosts["a"]
    proxy = recipe("reverse-proxy").text
    web.write("/etc/nginx/sites-available/default", f"server {{\nlisten 80;\n{proxy}}}\n")
    web.run("systemctl restart nginx")
    visitor.run("echo 10.0.0.4 example.com evil.test >>/etc/hosts")
    browse = "curl -fsSL -H 'Accept-Language: en' http://%s/consul/ui/"
    hosts.configure([web], recipe("allowed-hosts"))
    assert "<html" in visitor.run(browse % "example.com")
    assert b"403" in visitor.attempt(browse % "evil.test").stderr

    token = hosts.admin("cat registry-cluster/admin/management.token")
    cli = f"CONSUL_HTTP_ADDR=http://example.com/consul CONSUL_HTTP_TOKEN={token} registry"
    visitor.wait_for(f"{cli} kv put 'a//b c' proxied")
    assert hosts.admin("registry kv get 'a//b c'") == "proxied"
    for number in range(4):  # together more than nginx accepts by default
        visitor.run(f"head -c 400000 /dev/urandom | {cli} kv put large/{number} -")
    visitor.run(f"{cli} snapshot save /tmp/a.snap; {cli} snapshot restore /tmp/a.snap")


def test_lines_reach_a_syslog_that_starts_later(hosts: Installation) -> None:
    web = hosts["web-1"]
    # journald listens at /dev/log, and passes the lines on to rsyslog.
    web.run("systemctl stop syslog.socket rsyslog; mv /dev/log /dev/log.away")
    web.write("/etc/registry.d/syslog.hcl", "enable_syslog = true\n")
    hosts.restart([web])
    web.run("mv /dev/log.away /dev/log")
    web.write("/etc/rsyslog.d/registry.conf", "local0.* /var/log/local0\n")
    web.run("systemctl start rsyslog")
    web.wait_for("systemctl reload registry; grep -i reload /var/log/local0")


@pytest.mark.parametrize("method", ["create", "nocreate", "copytruncate"])
def test_logrotate_needs_no_signal(hosts: Installation, method: str) -> None:
    web, log = hosts["web-1"], f"/var/log/registry/{method}.log"
    web.write("/etc/registry.d/log.hcl", f'log_file = "{log}"\n')
    hosts.restart([web])
    files = log.replace(".log", "*.log")
    web.write("/etc/logrotate.d/registry", f"{files} {{\nrotate 1\n{method}\n}}\n")
    web.run(f"logrotate --force /etc/logrotate.d/registry; test -s {files}.1")
    service = {"check": {"name": f"after-{method}", "ttl": "1s", "status": "passing"}}
    web.write("/etc/registry.d/check.json", json.dumps(service))
    assert "\0" not in web.wait_for(f"cat {files}", f"after-{method}")
    web.run("rm /etc/registry.d/check.json")


def test_a_secret_survives_the_rotation_of_all_keys(hosts: Installation) -> None:
    desk, web = hosts.desk, hosts["web-1"]
    hosts.admin("mkdir -p config/web; echo pool: 1 >config/web/default.yaml")
    hosts.admin("registry release apply -m=first config")
    hosts.admin("printf %s hunter2 | registry release set web -secret db.password=-")
    token = hosts.token_for("web", recipe("application-policy").text)
    read = f"curl -fsS -H 'X-Consul-Token: {token}' 127.0.0.1:8500/v1/appconfig/web?profile=prod"
    web.wait_for(read, "hunter2")

    keys = "cat /etc/registry.d/{secrets.keys,*.pem} /var/lib/registry/serf/local.keyring"
    rotation = recipe("rotate-with-deploy")
    for what in ("secrets", "gossip", "ca"):
        before = hosts["c"].run(keys)
        desk.follow(rotation.replacing("rotate secrets", f"rotate {what}"))
        assert hosts["c"].run(keys) != before
    deploy = rotation.text.partition("rotate secrets")[2]
    # These certificates are new, so the command only checks that all servers have them.
    desk.follow(recipe("renew-certificates").replacing("certificates\n", f"certificates{deploy}"))

    hosts.restart([hosts["c"], web])
    hosts.wait_until_green()
    web.wait_for(read, "hunter2")


def test_a_flood_of_writes_is_limited(hosts: Installation) -> None:
    token = hosts.admin("cat registry-cluster/admin/management.token")
    flood = (
        f"curl -s -Z --parallel-max 20 -X PUT -H 'X-Consul-Token: {token}' -o /dev/null"
        " -w '%{http_code}\\n' '127.0.0.1:8500/v1/kv/flood/[1-5000]' | sort -u"
    )
    hosts.configure(hosts.servers, recipe("rate-limits"))
    hosts.wait_until_green()
    leader = hosts.admin("registry operator raft list-peers | awk '/leader/ {print $1}'")
    assert set(hosts[leader].run(flood).split()) in ({"200", "429"}, {"200", "503"})
    hosts.admin("registry snapshot save limited.snap")


def test_one_server_recovers_from_a_lost_quorum(hosts: Installation) -> None:
    survivor, *lost = hosts.servers
    hosts.admin("registry kv put before the-loss")
    hosts.wait_for("registry kv get -stale before", "the-loss")
    for host in lost:
        host.run("systemctl stop registry")
    hosts.admin("registry snapshot save -stale stale.snap")

    survivor.run("systemctl stop registry")
    own_id = survivor.run("cat /var/lib/registry/node-id")
    peers = recipe("peers").replacing("adf4238a-882b-9ddc-4a9d-5b6758e4159e", own_id)
    survivor.run(f"echo {shlex.quote(peers.text)} >/var/lib/registry/raft/peers.json")
    survivor.run("systemctl start registry")
    hosts.wait_for("registry kv put after the-loss")
    assert "recovered by hand" in survivor.journal()
    for host in lost:
        host.run("mv /var/lib/registry /var/lib/registry.lost; systemctl start registry")
    hosts.wait_until_green()
    assert hosts.admin("registry kv get before") == "the-loss"
