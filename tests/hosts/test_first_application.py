"""`first-application.md`, from top to bottom: gunicorn, systemd-resolved, dnsmasq and nginx."""

import json
import re

import pytest

from support.hosts.installation import Installation
from tools.docs.blocks import recipe

pytestmark = pytest.mark.campaign

PACKAGES = {
    "web-1": ["gunicorn", "nginx-light", "systemd-resolved"],
    "c": ["dnsmasq"],
}

#: The reader's application. It cannot start with a currency that it does not know.
SHOP = """
import os

assert os.environ["CURRENCY"] in ("EUR", "USD")

def app(environ, respond):
    respond("200 OK", [])
    names = ("CURRENCY", "DB_HOST", "DB_PASSWORD", "REGISTRY_HTTP_TOKEN")
    return [" ".join(os.environ.get(name, "-") for name in names).encode()]
"""

UPSTREAM = "cat /etc/nginx/conf.d/shop-upstream.conf"
THROUGH_NGINX = "curl -fsS localhost:8080"


@pytest.fixture(scope="module")
def tokens(hosts: Installation) -> dict[str, str]:
    hosts.desk.follow(recipe("first-tokens"))
    listed = json.loads(hosts.admin("registry acl token list -format=json"))
    accessors = {each["Description"]: each["AccessorID"] for each in listed}
    read = "registry acl token read -format=json -id="
    return {
        name: json.loads(hosts.admin(read + accessors[name]))["SecretID"]
        for name in ("shop", "proxy")
    }


def release(hosts: Installation, currency: str, status: int) -> None:
    hosts.desk.run(f"sed -i -E 's/currency: [A-Z]+/currency: {currency}/' config/shop/default.yaml")
    hosts.desk.terminal.run('registry release apply config -m "Why"', [], status)


def test_the_program_gets_its_values_and_is_checked(
    hosts: Installation, tokens: dict[str, str]
) -> None:
    web = hosts["web-1"]
    web.run("useradd --system shop")
    web.write("/srv/shop/shop.py", SHOP)
    hosts.desk.write("config/registry.yaml", "rollout: {bake: 5s}")  # only to save time
    hosts.desk.follow(recipe("first-release"))
    web.follow(recipe("first-allow-scripts"))
    web.follow(recipe("first-service").replacing("SHOP_TOKEN", tokens["shop"]))
    hosts.wait_for("registry health shop || true", "Failed to connect")
    web.follow(recipe("first-unit"))
    web.follow(recipe("first-start").replacing("SHOP_TOKEN", tokens["shop"]))
    hosts.desk.follow(recipe("first-health"))
    assert web.run("curl -fsS localhost:8000") == "EUR db.service.consul s3cret! -"


def test_no_other_user_can_read_a_token_or_the_password(
    hosts: Installation, tokens: dict[str, str]
) -> None:
    search = f"grep -rlsF -e {tokens['shop']} -e s3cret /etc /var /run /tmp; systemctl show shop"
    seen = hosts["web-1"].run(f"runuser -u nobody -- sh -c '{search}'")
    assert not re.search(f"(?m)^/|{tokens['shop']}", seen)


def test_dnsmasq_forwards_the_domain(hosts: Installation) -> None:
    host = hosts["c"]
    lines = recipe("first-dnsmasq").text + "host-record=intranet.example.org,10.9.9.9\n"
    host.run("cat >>/etc/dnsmasq.conf; systemctl restart dnsmasq", lines.encode())
    host.write("/etc/resolv.conf", "nameserver 127.0.0.1\n")
    host.wait_for("getent hosts shop.service.consul", "10.0.0.4")


def test_systemd_resolved_forwards_only_the_domain(hosts: Installation) -> None:
    web = hosts["web-1"]
    web.run("resolvectl dns eth0 10.0.0.3")  # as DHCP would
    web.follow(recipe("first-resolved"))
    hosts["c"].run("sed -i /consul/d /etc/dnsmasq.conf; systemctl restart dnsmasq")
    web.run("resolvectl flush-caches")
    assert "10.9.9.9" in web.run("getent hosts intranet.example.org")
    assert "10.0.0.4" in web.run("getent hosts shop.service.consul")


def test_nginx_gets_the_healthy_instances(hosts: Installation, tokens: dict[str, str]) -> None:
    web = hosts["web-1"]
    web.write("/etc/shop-upstream.j2", recipe("nginx-template").text)
    web.follow(recipe("first-watch-unit"))
    web.follow(recipe("first-watch").replacing("PROXY_TOKEN", tokens["proxy"]))
    assert "Permission denied" not in web.journal()
    web.run("systemctl stop shop; systemctl restart shop-upstream")
    assert "Failed" not in web.journal("shop") + web.journal("shop-upstream")
    web.wait_for(UPSTREAM, "down")
    assert not web.attempt("getent hosts shop.service.consul").stdout
    web.run("nginx -t; systemctl start shop")
    web.wait_for(THROUGH_NGINX, "EUR")


def test_an_instance_cannot_write_to_the_configuration_of_nginx(hosts: Installation) -> None:
    for name, address in (("hostile", "10.0.0.9:1; } user root; #"), ("second", "10.0.0.8")):
        instance = json.dumps(
            {"service": {"name": "shop", "id": name, "address": address, "port": 1}}
        )
        hosts.admin(f"echo '{instance}' >{name}.json; registry services register {name}.json")
    assert "10.0.0.9" not in hosts["web-1"].wait_for(UPSTREAM, "10.0.0.8:1")
    hosts.admin("registry services deregister hostile.json second.json")
    hosts["web-1"].wait_for(f"{UPSTREAM} | xargs", "{ server 10.0.0.4:8000 weight=1; }")


def test_a_harmful_release_is_rolled_back_and_a_good_one_is_served(hosts: Installation) -> None:
    release(hosts, "XXX", status=3)
    hosts["web-1"].wait_for(THROUGH_NGINX, "EUR")
    release(hosts, "USD", status=0)
    hosts["web-1"].wait_for(THROUGH_NGINX, "USD")


def test_all_returns_after_a_reboot_and_the_program_needs_no_server(hosts: Installation) -> None:
    web = hosts["web-1"]
    for server in hosts.servers:
        server.run("systemctl stop registry")
    web.reboot()
    web.wait_for("curl -fsS localhost:8000", "USD db.service.consul s3cret!")
    for server in hosts.servers:
        server.run("systemctl start registry")
    web.wait_for("getent hosts shop.service.consul", "10.0.0.4")
    web.wait_for(THROUGH_NGINX, "USD")
    hosts.wait_until_green()
    web.run("systemctl stop shop")
    web.wait_for(UPSTREAM, "down")
