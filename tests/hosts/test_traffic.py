"""`traffic.md` and `agentless.md`, with HAProxy and nginx, and service files in YAML and TOML."""

import json
import shlex

import pytest

from support.hosts.installation import Installation
from support.hosts.lab import Host
from tools.docs.blocks import recipe

pytestmark = pytest.mark.campaign

PACKAGES = {"web-1": ["haproxy", "nginx-light", "prometheus"]}

PORTS = range(9000, 9080)
FRONTEND = "frontend proxy\n    bind :81\n    default_backend web\n"
NGINX_PROXY = """server {
    listen 82;
    resolver 127.0.0.1:8600 valid=1s;
    location / { set $api api.service.consul; proxy_pass http://$api:9000; }
}"""


def answers(path: str, requests: int) -> str:
    """Return a script that prints the different answers to these requests, in brackets."""
    return f"echo [$(curl -s 'localhost:{path}?[1-{requests}]' | sort -u)]"


def put(host: Host, path: str, token: str, body: object) -> None:
    data = shlex.quote(json.dumps(body))
    host.run(f"curl -f -X PUT -H 'X-Consul-Token: {token}' localhost:8500/v1/{path} -d {data}")


@pytest.fixture(scope="module")
def web(hosts: Installation) -> Host:
    """The client's host, where nginx answers on 80 ports with the address that was asked."""
    web = hosts["web-1"]
    listen = "".join(f"listen {port};" for port in PORTS)
    instances = f'server {{ {listen} return 200 "$server_addr:$server_port\\n"; }}'
    web.write("/etc/nginx/conf.d/test.conf", instances + NGINX_PROXY)
    web.run("systemctl restart nginx; systemctl stop prometheus")
    return web


def test_haproxy_uses_all_instances_but_the_drained(hosts: Installation, web: Host) -> None:
    token = hosts.token("-service-identity=web")
    services = [
        {"name": "web", "id": f"web-{port}", "port": port, "token": token} for port in PORTS
    ]
    web.write("/etc/registry.d/web.json", json.dumps({"services": services}))
    web.run("systemctl reload registry")
    web.run("cat >>/etc/haproxy/haproxy.cfg", (FRONTEND + recipe("haproxy").text).encode())
    web.run("systemctl restart haproxy")
    instances = [f"{web.address}:{port}" for port in PORTS]
    web.wait_for(answers("81/", 160), f"[{' '.join(instances)}]")
    hosts.admin("registry drain web -id=web-9000")
    web.wait_for(answers("81/", 160), f"[{' '.join(instances[1:])}]")


def test_nginx_stays_in_its_zone_until_that_is_drained(hosts: Installation, web: Host) -> None:
    token = hosts.token("-service-identity=api")
    register = f"registry services register -token={token} -name=api -meta=registry-prefer-zone=50%"
    hosts.configure([web], recipe("locality"))
    hosts.configure([hosts["b"]], recipe("locality").replacing('"a"', '"b"'))
    web.run(f"{register} -address=127.0.0.2")
    hosts["b"].run(f"{register} -address=127.0.0.3")
    hosts.wait_for("registry catalog nodes -service=api | wc -l", "3")
    web.wait_for(answers("82/", 20), "[127.0.0.2:9000]")
    hosts.admin("registry drain api -zone=a")
    web.wait_for(answers("82/", 20), "[127.0.0.3:9000]")


def test_the_rules_for_a_lease_suffice(hosts: Installation, web: Host) -> None:
    writer = hosts.token_for("shop", 'service "shop" { policy = "write" }')
    service = {"Service": "shop", "ID": "shop-1", "Address": "10.0.0.7", "Port": 8080}
    put(web, "lease/register", writer, {"TTL": "90s", "Service": service})
    reader = hosts.token_for("shop-reader", recipe("lease-reader").text)
    look_up = "curl -H 'X-Consul-Token: {}' 'localhost:8500/v1/health/service/shop?passing'"
    assert "10.0.0.7" in web.run(look_up.format(reader))
    assert web.run(look_up.format(writer)) == "[]"


def test_probers_check_a_host_without_an_agent(hosts: Installation, web: Host) -> None:
    probers = [hosts["b"], hosts["c"]]
    rules = shlex.quote(recipe("prober-rule").text)
    hosts.admin(f"registry acl policy create -name=prober -rules={rules}")
    for token in json.loads(hosts.admin("registry acl token list -format=json")):
        if token["Description"] in ("Agent b", "Agent c"):
            hosts.admin(
                f"registry acl token update -id={token['AccessorID']} -append-policy-name=prober"
            )
    hosts.configure(probers, recipe("prober").replacing("10.8.0.0", "10.0.0.0"))
    check = {
        "Name": "port",
        "ServiceID": "db",
        "Definition": {"TCP": f"{web.address}:9000", "Interval": "1s"},
    }
    body = {"Node": "db1", "Address": web.address, "Service": {"Service": "db"}, "Check": check}
    token = hosts.token("-service-identity=db -node-identity=db1:dc1")
    put(web, "catalog/register", token, body)
    status = f"curl -H 'X-Consul-Token: {token}' localhost:8500/v1/health/checks/db"
    web.wait_for(status, '"passing"')
    web.run("systemctl stop nginx")
    web.wait_for(status, '"critical"')


def test_service_files_in_yaml_and_toml(hosts: Installation) -> None:
    token = hosts.token("-service-identity=web -service-identity=db")
    a = hosts["a"]
    a.write(
        "/etc/registry.d/tokens.hcl",
        f'acl {{ tokens {{ config_file_service_registration = "{token}" }} }}',
    )
    hosts.configure([a], recipe("yaml-service"))
    hosts.configure([a], recipe("toml-service"))
    hosts.wait_for("registry catalog services -node=a | xargs", "db web")
