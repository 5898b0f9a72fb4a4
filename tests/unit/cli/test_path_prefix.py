"""Commands reach an agent that a reverse proxy serves under a path prefix."""

import shlex
import sys
from collections.abc import Iterator

import pytest

from registry.client.connector import Connector, Settings
from registry.testing.command_line import RunCommand
from registry.testing.process import AgentProcess
from support.http_api.reverse_proxy import reverse_proxy


@pytest.fixture
def proxy(agent: AgentProcess) -> Iterator[str]:
    with reverse_proxy(agent.http_address, {"/infra/consul/": "/"}) as address:
        yield address


@pytest.mark.parametrize("form", ["http://{}/infra/consul", "{}/infra/consul/"])
def test_the_path_of_the_address_is_a_prefix(cli: RunCommand, proxy: str, form: str) -> None:
    flag = f"-http-addr={form.format(proxy)}"
    assert cli("kv", "put", flag, "prefixed", form).status == 0
    assert cli("kv", "get", flag, "prefixed").out == f"{form}\n"


def test_a_child_process_inherits_the_prefix(
    cli: RunCommand, proxy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CONSUL_HTTP_ADDR", f"http://{proxy}/infra/consul")
    outcome = cli(
        "lock", "prefixed-lock", f"{shlex.quote(sys.executable)} -m registry catalog datacenters"
    )
    assert (outcome.status, outcome.out) == (0, "dc1\n")


def test_an_error_names_the_whole_address(cli: RunCommand) -> None:
    outcome = cli("kv", "get", "-http-addr=http://127.0.0.1:1/a b", "x")
    assert 'Get "http://127.0.0.1:1/a%20b/v1/kv/x": dial tcp 127.0.0.1:1:' in outcome.err


def test_a_stream_asks_the_proxy_not_to_buffer(proxy: str) -> None:
    connector = Connector(Settings(f"{proxy}/infra/consul"))
    with connector.send("GET", "/v1/agent/monitor", 60) as response:
        assert (response.status, response.getheader("X-Accel-Buffering")) == (200, "no")
