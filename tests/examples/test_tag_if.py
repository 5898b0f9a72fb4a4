"""With `examples/plugins/tag_if.py`, a name in DNS follows a failover of two real Redis servers."""

import json
import re
import shutil
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import dns.message
import dns.query
import pytest

from registry.client import ApiError
from registry.testing.ports import free_ports
from registry.testing.process import AgentProcess, wait_until

EXAMPLE = Path(__file__).parents[2] / "examples" / "plugins" / "tag_if.py"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not installed"),
]


def redis(port: int, command: str) -> str:
    words = ["redis-cli", "-p", str(port), *command.split()]
    return subprocess.run(words, capture_output=True, text=True).stdout


def ports_of(agent: AgentProcess, name: str) -> set[int]:
    query = dns.message.make_query(f"{name}.service.consul", "SRV")
    answer = dns.query.udp(query, agent.address, port=agent.ports["dns"], timeout=10).answer
    return {each.port for records in answer for each in records}


def definition(port: int) -> object:
    """Return the service of the example's docstring, for the server at `port`."""
    (text,) = re.findall(r'(?ms)^    (\{"service".*?)\n\n', EXAMPLE.read_text())
    return {
        "service": json.loads(text.replace("6379", str(port)))["service"] | {"id": f"db-{port}"}
    }


def test_the_name_of_the_primary_follows_a_failover(tmp_path: Path) -> None:
    first, second = ports = free_ports(2)
    (tmp_path / "plugins").mkdir()
    shutil.copy(EXAMPLE, tmp_path / "plugins")
    with ExitStack() as stack:
        for port in ports:
            command = f"redis-server --port {port} --bind 127.0.0.1 --repl-diskless-sync-delay 0"
            server = subprocess.Popen(command.split(), cwd=tmp_path, stdout=subprocess.DEVNULL)
            stack.enter_context(server)
            stack.callback(server.kill)
        wait_until(lambda: "OK" in redis(second, f"replicaof 127.0.0.1 {first}"), "the replica")
        wait_until(lambda: "state=online" in redis(first, "info replication"), "replication")
        arguments = "-dev", f"-plugin-dir={tmp_path / 'plugins'}"
        agent = stack.enter_context(AgentProcess(tmp_path, arguments=arguments))
        files = [agent.write_config(f"{port}.json", definition(port)) for port in ports]
        wait_until(lambda: ports_of(agent, "db") == {first, second}, "both instances")
        wait_until(lambda: ports_of(agent, "primary.db") == {first}, "the first primary")

        began_s = time.monotonic()
        assert "OK" in redis(first, "failover")
        wait_until(lambda: ports_of(agent, "primary.db") == {second}, "the second primary")
        print(f"the name moved after {time.monotonic() - began_s:.2f} s")
        assert "Check is now critical" not in agent.log_path.read_text()

        check = {"Interval": "1s", "tag_if": {"tag": "a", "args": ["touch", str(tmp_path / "ran")]}}
        with pytest.raises(ApiError, match="counts as a script"):
            agent.client.put("/v1/agent/service/register", json_body={"Name": "a", "Check": check})
        assert not (tmp_path / "ran").exists()

        agent.kill()
        services = agent.start().client.get("/v1/agent/services").json()
        assert services[f"db-{second}"]["Tags"] == ["primary"]

        files[1].unlink()
        wait_until(lambda: ports_of(agent, "db") == {first}, "the removal")
        assert not ports_of(agent, "primary.db")
