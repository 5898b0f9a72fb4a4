"""Schemathesis compares a real agent with its OpenAPI document: `tests/clients/fuzzer/fuzz.py`.

`REGISTRY_FUZZ_SEED` replays a run.
"""

import os
import subprocess
import sys

import pytest

from registry.testing.process import AgentProcess
from support.fixtures.options import Options
from support.platforms.client_packages import INSTALL_SECONDS, install
from support.runs.campaign import size
from support.runs.seeds import seed_from

REQUESTS = size(500, 20_000)
SEED = seed_from("REGISTRY_FUZZ_SEED")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(INSTALL_SECONDS + REQUESTS / 5)]


@pytest.fixture(scope="module")
def agent_options() -> Options:
    # Blocking queries must time out quickly, or the run would take too long.
    times = {"default_query_time": "5ms", "max_query_time": "10ms"}
    return {"config": times, "prepare": create_known_objects}


def create_known_objects(agent: AgentProcess) -> None:
    """Create objects with the names in the fuzzer's `KNOWN`."""
    client = agent.client
    check = {"CheckID": "ttl", "TTL": "1h", "Status": "passing"}
    service = {"Name": "web", "ID": "web-1", "Check": check}
    client.put("/v1/agent/service/register", json_body=service)
    client.put("/v1/config", json_body={"Kind": "proxy-defaults", "Name": "global"})
    query = {"Name": "web", "Service": {"Service": "web"}}
    client.request("POST", "/v1/query", json_body=query)
    client.kv_put("a/b", b"value")


def test_responses_match_the_openapi_document(agent: AgentProcess) -> None:
    pip = [sys.executable, "-m", "pip", "install", "--target=packages", "-r", "requirements.txt"]
    fuzzer = install("fuzzer", "*.*", pip)
    print(f"seed {SEED}")
    # With -S, the fuzzer sees only its own packages.
    command = [sys.executable, "-S", "fuzz.py", *map(str, (agent.ports["http"], REQUESTS, SEED))]
    environment = os.environ | {"PYTHONPATH": "packages"}
    subprocess.run(command, cwd=fuzzer, env=environment, check=True)
    assert agent.process is not None
    assert agent.process.poll() is None, agent.log_tail()
    assert agent.client.kv_put("after", b"all")
    assert "Traceback" not in agent.log_path.read_text(errors="replace")
