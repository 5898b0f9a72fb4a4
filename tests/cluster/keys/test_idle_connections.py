"""Waiting readers get their change through a firewall that forgets idle connections."""

import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from registry.testing.process import wait_until
from support.network.netns import NamespaceNetwork, unavailable_reason

FORGETS_AFTER_S = 45
FIREWALL = f"""
nft 'add table inet f; add chain inet f c {{ type filter hook input priority 0; }}
     add rule inet f c ct state invalid drop'
echo 0 > /proc/sys/net/netfilter/nf_conntrack_tcp_loose
echo {FORGETS_AFTER_S} > /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established
"""
PLAIN_CLIENT = """
import http.client, os
connection = http.client.HTTPConnection(os.environ["REGISTRY_HTTP_ADDR"])
index = 0
while True:
    connection.request("GET", f"/v1/kv/key?index={index}")
    response = connection.getresponse()
    index = response.headers["X-Consul-Index"]
    print(response.read())
"""
PYTHON_CLIENT = """
import asyncio, base64, registry_agent_client
async def main():
    async with registry_agent_client.Registry() as client:
        async for entry in client.kv.watch("key"):
            print(base64.b64encode(entry.value))
asyncio.run(main())
"""
FOLLOWER = """
from registry.client import Client
for response in Client().follow("/v1/kv/key"):
    print(response.text)
"""
WATCH = ["-m", "registry", "watch"]
READERS = {
    "watch": [*WATCH, "-type=key", "-key=key", "cat"],
    "watch through a client agent": [
        *WATCH,
        "-http-addr=10.83.0.2:8500",
        "-type=key",
        "-key=key",
        "cat",
    ],
    "stream": [*WATCH, "-stream", "-topic=key:key"],
    "follow": ["-c", FOLLOWER],
    "Python client": ["-c", PYTHON_CLIENT],
    "plain HTTP client": ["-c", PLAIN_CLIENT],
}


@pytest.mark.slow
@pytest.mark.campaign
def test_every_reader_gets_its_change(tmp_path: Path) -> None:
    if reason := unavailable_reason() or ("" if shutil.which("nft") else "no `nft` program"):
        pytest.skip(reason)

    def missing(text: str) -> list[str]:
        return [name for name in READERS if text not in (tmp_path / name).read_text()]

    with ExitStack() as stack:
        network = stack.enter_context(NamespaceNetwork(2, seed=1))
        behind = network.hosts[1].prefix
        subprocess.run([*behind, "sh", "-ec", FIREWALL], check=True)
        cluster = network.cluster(tmp_path, clients=1)
        for agent in cluster.agents:
            both = f"{agent.client.settings.address} {agent.address}"
            agent.write_config("20-http.json", {"addresses": {"http": both}})
        server = stack.enter_context(cluster).leader()
        server.client.kv_put("key", b"old")
        python = [*behind, "env", f"REGISTRY_HTTP_ADDR={server.address}:8500", sys.executable, "-u"]
        for name, words in READERS.items():
            with (tmp_path / name).open("wb") as output:
                reader = stack.enter_context(subprocess.Popen([*python, *words], stdout=output))
            stack.callback(reader.kill)
        wait_until(lambda: not missing("b2xk"), lambda: f"old: {missing('b2xk')}", seconds=60)
        time.sleep(FORGETS_AFTER_S + 10)  # the silence is the fault
        server.client.kv_put("key", b"new")
        wait_until(lambda: not missing("bmV3"), lambda: f"new: {missing('bmV3')}", seconds=10)
