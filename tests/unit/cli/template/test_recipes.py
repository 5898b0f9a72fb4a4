"""No registration changes the structure of the recipes in templates.md."""

import ipaddress
import json
import random
import re
import subprocess

import pytest

from registry.testing.process import AgentProcess
from support.platforms.client_packages import need
from support.runs.seeds import seed_from
from tools.docs.blocks import blocks
from tools.docs.manual import DOCS

pytestmark = pytest.mark.slow

NGINX, HAPROXY, PROMETHEUS = (
    block.text for block in list(blocks((DOCS / "templates.md").read_text()))[-3:]
)
TEMPORARY = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
PARTS = ("a", "10.0.0.1", ";", "}", "{", "\n", "\r", " ", "#", '"', "'", "\\", "$x", "é", "\u2028")
ADDRESSES = ("10.0.0.1", "::1", "2001:db8::7", "fe80::1%a; }", "db.example.org", "010.0.0.1", "")


def register_generated(client, rng):
    """Return how many instances the catalog has accepted."""

    def text():
        return "".join(rng.choices(PARTS, k=rng.randint(1, 6)))

    accepted = 0
    for number in range(120):
        service = {
            "ID": text(),
            "Service": rng.choice(("shop", "shop", "SHOP", text())),
            "Address": rng.choice((*ADDRESSES, text())),
            "Port": rng.choice((0, 80, 80, 65535)),
            "Tags": ["metrics", text()],
            "Meta": {"note": text()},
            "Weights": {"Passing": rng.choice((1, 300, 65535)), "Warning": 0},
        }
        body = {"Node": f"n{number}{text()}", "Address": text(), "Service": service}
        body["Check"] = {"Name": "up", "Status": rng.choice(("passing", "passing", "warning"))}
        response = client.put("/v1/catalog/register", json_body=body, accept=(200, 400, 500))
        accepted += response.status == 200
    return accepted


def assert_valid(agent, directory):
    """Render the recipes, and return the endpoints of nginx, HAProxy and Prometheus."""
    for name, text in {"nginx": NGINX, "haproxy": HAPROXY, "prometheus": PROMETHEUS}.items():
        (directory / f"{name}.j2").write_text(text)
        agent.run("template", "-once", f"{directory / name}.j2:{directory / name}")
    (main := directory / "nginx.conf").write_text(
        "pid pid; events {} http { access_log off; include nginx; "
        + "".join(f"{kind}_temp_path .;" for kind in TEMPORARY)
        + "}"
    )
    subprocess.run([need("nginx"), "-t", "-e", "stderr", "-p", directory, "-c", main], check=True)
    subprocess.run([need("haproxy"), "-c", "-f", directory / "haproxy"], check=True)
    nginx, haproxy = ((directory / name).read_text() for name in ("nginx", "haproxy"))
    assert re.fullmatch(r"upstream shop \{\n(    server [\w.:\[\]]+ \w+=?\d*;\n)+\}\n", nginx)
    servers = haproxy.partition("bind :8080\n")[2]
    assert re.fullmatch(r"(    server s\d+ [\w.:\[\]]+ weight \d+\n)*", servers)
    groups = json.loads((directory / "prometheus").read_text())
    assert all(group["labels"].keys() == {"job", "node"} for group in groups)
    return (
        re.findall(r"server (\S+) weight", nginx),
        re.findall(r"server \w+ (\S+) weight", haproxy),
        [target for group in groups for target in group["targets"]],
    )


def test_the_recipes_are_valid_without_instances_and_with_any(tmp_path):
    with AgentProcess(tmp_path / "agent", arguments=("-dev",)) as agent:
        assert assert_valid(agent, tmp_path) == ([], [], [])
        rng = random.Random(seed_from("REGISTRY_TEMPLATE_SEED"))
        assert register_generated(agent.client, rng) > 60
        for endpoints in assert_valid(agent, tmp_path):
            hosts = {endpoint.rpartition(":")[0].strip("[]") for endpoint in endpoints}
            assert {ipaddress.ip_address(host).version for host in hosts} == {4, 6}
