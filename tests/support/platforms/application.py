"""An application in a pod beside a release of the chart. It uses only the release's Services.

application.py RELEASE load     writes and looks up twice a second, and prints each result
application.py RELEASE seed     stores what `probe` expects
application.py RELEASE probe    fails unless all works; prints the voters and the nodes
"""

import json
import os
import socket
import ssl
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

import dns.message
import dns.query


def call(service: str, line: str, body: object = None) -> Any:
    """Send "METHOD PATH" once. Our own client would hide a failure by repeating the request."""
    method, path = line.split()
    request = urllib.request.Request(
        f"https://{service}:8501/v1/{path}",
        None if body is None else json.dumps(body).encode(),
        {"X-Consul-Token": os.environ["TOKEN"], "Content-Type": "application/json"},
        method=method,
    )
    trust = ssl.create_default_context(cadata=os.environ["AUTHORITY"])
    with urllib.request.urlopen(request, context=trust, timeout=15) as response:
        return json.load(response)


def look_up(service: str) -> None:
    question = dns.message.make_query("db.service.consul", "A")
    reply = dns.query.udp(question, socket.gethostbyname(service), timeout=5)
    assert [str(each) for records in reply.answer for each in records] == ["192.0.2.7"], reply


def load(release: str) -> None:
    while True:
        try:
            assert call(release, "PUT kv/load", 1)
            look_up(f"{release}-dns")
            print("ok", flush=True)
        except Exception as error:
            print(time.strftime("%T"), repr(error), flush=True)
        time.sleep(0.5)


def seed(release: str) -> None:
    node = {"Node": "db", "Address": "192.0.2.7", "Service": {"Service": "db"}}
    call(release, "PUT catalog/register", node)
    call(release, "PUT acl/auth-method", {"Name": "pods", "Type": "kubernetes"})
    rule = {"AuthMethod": "pods", "BindType": "service", "BindName": "web"}
    call(release, "PUT acl/binding-rule", rule)
    call(release, "PUT release/apply", {"Files": {"web/default.yaml": "{}"}})


def probe(release: str) -> None:
    account = Path("/var/run/secrets/kubernetes.io/serviceaccount/token").read_text()
    for service in (release, f"{release}-client"):
        assert call(service, "PUT kv/probe", now := time.time_ns())
        assert call(service, "GET kv/probe?raw") == now
        assert call(service, "GET appconfig/web") == {"password": "1234"}
        assert call(service, "POST acl/login", {"AuthMethod": "pods", "BearerToken": account})
    for service in ("dns", "dns-fallback", "client"):
        look_up(f"{release}-{service}")
    peers = call(release, "GET operator/raft/configuration")["Servers"]
    nodes = [
        each for each in call(release, "GET catalog/nodes") if each["Node"].startswith(release)
    ]
    # Only an agent with a good token can write its metadata.
    assert all("kubernetes-node" in each["Meta"] for each in nodes), nodes
    voters = sorted(each["Node"] for each in peers if each["Voter"])
    print(json.dumps({"voters": voters, "nodes": {n["Node"]: n["CreateIndex"] for n in nodes}}))


if __name__ == "__main__":
    {"load": load, "seed": seed, "probe": probe}[sys.argv[2]](sys.argv[1])
