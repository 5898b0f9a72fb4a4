"""The files and settings of `services.md`, `discovery.md` and `keys.md`, with Ansible and dig."""

import json
import textwrap

import pytest

from support.hosts.installation import Installation
from tools.docs.blocks import recipe

pytestmark = pytest.mark.campaign

PACKAGES = {"web-1": ["ansible-core", "bind9-dnsutils"]}

#: Appends the body of each request to a file.
RECEIVER = """
from http.server import BaseHTTPRequestHandler, HTTPServer
class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        with open("/srv/alerts", "ab") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()
HTTPServer(("127.0.0.1", 9000), Handler).serve_forever()
"""


def test_ansible_deploys_only_a_correct_file(hosts: Installation) -> None:
    web = hosts["web-1"]
    tasks = textwrap.indent(recipe("ansible").text, "  ")
    web.write("/srv/play.yaml", f"- hosts: localhost\n  gather_facts: false\n  tasks:\n{tasks}")
    service = {"name": "web", "{{ key }}": 80, "token": hosts.token("-service-identity=web")}
    web.write("/srv/web.json.j2", json.dumps({"service": service}))
    assert b"did you mean port" in web.attempt("ansible-playbook -e key=prot /srv/play.yaml").stdout
    web.run("test ! -e /etc/registry.d/web.json; ansible-playbook -e key=port /srv/play.yaml")
    hosts.wait_for("registry health web", "1 of 1 healthy")


def test_a_service_fails_open_and_a_watch_reports_its_check(hosts: Installation) -> None:
    web = hosts["web-1"]
    web.write("/srv/receiver.py", RECEIVER)
    web.run("systemd-run --unit=receiver python3 /srv/receiver.py")
    watches = json.loads(recipe("watch-url").text)
    watches["watches"][0]["token"] = hosts.token("-templated-policy=builtin/dns")
    web.write("/etc/registry.d/watch.json", json.dumps(watches))

    file = json.loads(recipe("fail-open").text)
    check = {"tcp": "127.0.0.1:22", "interval": "1s"}
    file["service"] |= {"token": hosts.token("-service-identity=shop"), "check": check}
    web.write("/etc/registry.d/shop.json", json.dumps(file))
    lookup = "dig @127.0.0.1 -p 8600 shop.service.consul +short"
    web.wait_for(lookup, "10.0.0.4")
    web.run("systemctl stop ssh")
    web.wait_for("cat /srv/alerts", '"CheckID":"service:shop"')
    hosts.wait_for("registry health shop || true", "connection refused")
    assert web.run(lookup) == "10.0.0.4"


def test_the_servers_keep_versions_of_further_keys(hosts: Installation) -> None:
    hosts.configure(hosts.servers, recipe("kv-versions"))
    for key in ("features/cart", "config/web/port"):
        hosts.admin(f"registry kv put {key} old; registry kv put {key} new")
        assert '"old"' in hosts.admin(f"registry kv history {key}")
