"""The unmodified Go client against an agent; the calls are in the folders go and go-latest."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess, wait_until
from support.access.issuer import Issuer

pytestmark = pytest.mark.slow

#: Tests that need an agent that is the only server.
OF_A_LONE_SERVER = {"TestAgentItself", "TestCatalogAndHealth", "TestOperator"}
WITH_OWN_SERVER = {"TestServerOfTheTestLibrary"}


def run(program: Path, agent: AgentProcess, *arguments: str, **environment: str) -> str:
    ended = subprocess.run(
        [str(program), *arguments],
        env={
            **os.environ,
            "CONSUL_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}",
            "AGENT_SERF_ADDR": f"127.0.0.1:{agent.ports['serf_lan']}",
            **environment,
        },
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=200,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout
    return ended.stdout


def names_of(program: Path, agent: AgentProcess, *, acl: bool = False) -> set[str]:
    """The tests that need access control, or the others."""
    names = {line for line in run(program, agent, "-test.list=.").split() if line[:4] == "Test"}
    return {name for name in names if name.startswith("TestACL") == acl}


def assert_passed(program: Path, agent: AgentProcess, names: set[str], **environment: str) -> None:
    said = run(program, agent, "-test.v", f"-test.run=^({'|'.join(sorted(names))})$", **environment)
    assert said.count("\n--- PASS") == len(names) > 0, said


@pytest.mark.essential
def test_calls_of_the_go_client(agent: AgentProcess, go_calls: Path) -> None:
    assert_passed(go_calls, agent, names_of(go_calls, agent))


def test_calls_of_the_newest_go_client(tmp_path: Path, latest_go_calls: Path) -> None:
    """Uses a new agent, because the calls expect one without data."""
    arguments = ("-server", "-bootstrap", "-enable-script-checks")
    config: dict[str, object] = {"node_meta": {"rack": "r1"}}
    with AgentProcess(tmp_path, arguments=arguments, config=config, name="n1") as agent:
        assert_passed(latest_go_calls, agent, names_of(latest_go_calls, agent) - WITH_OWN_SERVER)


@pytest.mark.alone
def test_the_test_library_starts_an_agent(
    tmp_path: Path, agent: AgentProcess, latest_go_calls: Path
) -> None:
    """The library runs the command `consul`, and gives that agent only two seconds to start."""
    program = tmp_path / "consul"
    program.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m registry "$@"\n')
    program.chmod(0o755)
    path = f"{tmp_path}{os.pathsep}{os.environ['PATH']}"
    assert_passed(latest_go_calls, agent, WITH_OWN_SERVER, PATH=path)


def test_calls_through_a_client_agent(tmp_path: Path, go_calls: Path) -> None:
    with AgentProcess(tmp_path / "server", name="server") as server:
        config: dict[str, object] = {
            "node_meta": {"rack": "r1"},
            "retry_join": [f"127.0.0.1:{server.ports['serf_lan']}"],
        }
        client = AgentProcess(
            tmp_path / "client", arguments=("-enable-script-checks",), config=config, name="n1"
        )
        with client:
            wait_until(
                lambda: "serfHealth" in server.client.get("/v1/health/node/n1").text,
                "the check that the sessions of the client agent need",
            )
            assert_passed(go_calls, client, names_of(go_calls, client) - OF_A_LONE_SERVER)


@pytest.mark.essential
@pytest.mark.parametrize("calls", ["go_calls", "latest_go_calls"])
def test_acl_calls(tmp_path: Path, request: pytest.FixtureRequest, calls: str) -> None:
    program = request.getfixturevalue(calls)
    issuer = Issuer()
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": "root"}}
    with AgentProcess(tmp_path, config={"acl": acl}, name="n1") as agent:
        assert_passed(
            program,
            agent,
            names_of(program, agent, acl=True),
            CONSUL_HTTP_TOKEN="root",
            JWT_PUBLIC_KEY=issuer.pem,
            JWT_OF_WEB=issuer.token("web"),
        )
