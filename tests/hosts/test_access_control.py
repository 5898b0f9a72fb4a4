"""`access-control.md` on hosts: a policy, a login, the audit log, and turning it all off."""

import json
import time

import pytest

from registry.config.merge import merged
from support.access.issuer import Issuer
from support.hosts.installation import Installation
from support.hosts.lab import Host
from tools.docs.blocks import Block, recipe
from tools.docs.terminal import steps_of

pytestmark = pytest.mark.campaign


def status(host: Host, token: str, path: str, body: str = "") -> int:
    """Ask the host's own agent. A request with a body is a PUT."""
    options = f"-H 'X-Consul-Token: {token}' " + (f"-X PUT -d '{body}'" if body else "")
    return int(
        host.run(f"curl -so /dev/null -w '%{{http_code}}' {options} localhost:8500/v1/{path}")
    )


def registers(host: Host, token: str, name: str) -> bool:
    return status(host, token, "agent/service/register", json.dumps({"Name": name})) == 200


def test_the_policy_and_the_service_file_of_the_concepts(hosts: Installation) -> None:
    web, token = hosts["web-1"], hosts.token_for("web", recipe("concepts-policy").text)
    hosts.admin("registry kv put flags/new-cart off")
    assert status(web, token, "kv/flags/new-cart") == 200
    assert status(web, token, "kv/flags/new-cart", "on") == 403

    service = json.loads(recipe("concepts-service").text)
    service["service"]["token"] = token  # as install.md says
    web.write("/etc/registry.d/web.json", json.dumps(service), "600", "registry")
    web.run("systemd-run /opt/registry-current/bin/python -m http.server 8080")
    web.run("systemctl reload registry")
    hosts.wait_for("registry catalog services", "web")
    web.wait_for(f"curl -sH 'X-Consul-Token: {token}' localhost:8500/v1/agent/checks", "200 OK")


def test_a_job_logs_in_with_keys_from_a_server_that_the_hosts_trust(hosts: Installation) -> None:
    issuer, web = Issuer(), hosts["web-1"]
    web.write("/srv/ci/keys", json.dumps({"keys": [issuer.jwk]}))
    certificate = web.run(
        "cd /srv; openssl req -x509 -newkey rsa:2048 -nodes -keyout ci.key -out ci.crt"
        " -subj /CN=ci -addext subjectAltName=DNS:ci.example.com\n"
        "systemd-run --working-directory=/srv/ci"
        " openssl s_server -WWW -port 443 -cert ../ci.crt -key ../ci.key\n"
        "cat ci.crt"
    )
    for host in hosts.servers:
        host.write("/usr/local/share/ca-certificates/ci.crt", certificate + "\n")
        host.run(f"update-ca-certificates; echo {web.address} ci.example.com >>/etc/hosts")
        host.wait_for("curl -sf https://ci.example.com/keys")
    claims = {"iss": "https://ci.example.com", "aud": "registry", "iat": int(time.time())}
    claims |= {"repository": "shop/web", "ref": "refs/heads/main"}
    (hosts.lab.directory / "job.jwt").write_text(issuer.signed(claims))

    show, *logging_in, logging_out = steps_of(recipe("jwt-login"))
    (hosts.lab.directory / "ci.json").write_text("\n".join(show.shown))
    for step in logging_in:
        hosts.desk.terminal.run(*step)
    token = hosts.desk.run("cat token")
    assert [registers(web, token, name) for name in ("web", "db")] == [True, False]
    hosts.desk.terminal.run(*logging_out)
    web.wait_for(f"curl -sH 'X-Consul-Token: {token}' localhost:8500/v1/kv/a", "ACL not found")


def test_the_audit_log_has_a_denied_write_and_no_filtered_read(hosts: Installation) -> None:
    audited = [hosts["a"], hosts["web-1"]]
    token = hosts.token("-service-identity=shop")
    hosts.configure(audited, recipe("audit"))
    for host in audited:
        assert status(host, token, "health/service/shop") == 200
        assert status(host, token, "kv/billing/currency", "USD") == 403
        log = host.wait_for("cat /var/log/registry/audit*.json", '"status":"403"')
        assert log.count("/v1/kv/billing/currency") == 2
        assert "/v1/health/" not in log
        assert token not in log


def merge(hosts: Installation, name: str, block: Block) -> None:
    """Edit a shared file of `init`, and copy the files to the hosts."""
    file = hosts.lab.directory / "registry-cluster" / name
    file.write_text(json.dumps(merged(json.loads(file.read_text()), json.loads(block.text))))
    for host in hosts.lab.hosts:
        hosts.desk.run(f"scp -p registry-cluster/hosts/{host}/* root@{host}:/etc/registry.d/")


def test_access_control_is_turned_off(hosts: Installation) -> None:
    """Must run last: it opens the cluster."""
    hosts.admin("printf hunter2 | registry release set web -force -secret db.password=-")
    hosts.desk.follow(recipe("drop-secret"))

    merge(hosts, "server.json", recipe("allow-all"))
    for host in hosts.servers:
        host.follow(recipe("validate-open-server"))
        hosts.desk.follow(recipe("open-server-may-stop").replacing("server-1", host.name))
        host.run("systemctl restart registry")

    merge(hosts, "server.json", recipe("open-servers"))
    merge(hosts, "client.json", recipe("open-clients"))
    leader = hosts["a"].wait_for("curl -s localhost:8500/v1/status/leader", ":8300")
    hosts.restart([hosts["web-1"], *sorted(hosts.servers, key=lambda it: it.address in leader)])
    for host in hosts.lab.hosts.values():
        host.wait_for("registry kv put open yes")
        assert status(host, "", "acl/tokens") == 401
    assert "cannot decrypt" not in hosts.wait_for("registry status", "Servers: 3 of 3 alive")
