"""Small set-ups in the shapes that people have today. Each once stopped a real one, or misled.

In `inputs`, `*.hcl` and `*.json` are configuration, `*.args` are flags of the agent, and `*.cli`
are commands. `@NAME@` stands for a value that the test provides.
"""

import ipaddress
import shlex
import socket
import ssl
from contextlib import AbstractContextManager
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx
import psutil
import pytest

from registry.config.loader import load_config
from registry.testing.agent_thread import AgentThread, agent_thread
from registry.testing.ports import free_ports
from registry.testing.process import AgentProcess, wait_until
from support.access.authorities import FileAuthority
from support.agents.commands import command

INPUTS = Path(__file__).with_name("inputs")
TOKEN = "11111111-1111-4111-8111-111111111111"
RECOVERY_TOKEN = "22222222-2222-4222-8222-222222222222"


def filled(name: str, **values: object) -> str:
    text = (INPUTS / name).read_text()
    for placeholder, value in {"ADDR": "127.0.0.1", "TOKEN": TOKEN, **values}.items():
        text = text.replace(f"@{placeholder}@", str(value))
    return text


def agent_with(root: Path, name: str, **values: object) -> AgentProcess:
    """Return an agent that has this file, and only its addresses, ports and paths besides."""
    agent = AgentProcess(root, arguments=())
    agent.write_config(f"10-{name}", filled(name, **values))
    return agent


def thread_with(root: Path, name: str) -> AbstractContextManager[AgentThread]:
    """The same in this process, for a file that only sets rules."""
    (root / name).write_text(filled(name))
    return agent_thread(arguments=[f"-config-file={root / name}"], data_dir=root / "data")


def status(agent: AgentThread, method: str, path: str, token: str = "") -> int:
    url = f"http://{agent.http_address}{path}"
    return httpx.request(method, url, headers={"X-Consul-Token": token}, timeout=30).status_code


@pytest.mark.parametrize(("name", "served"), [("ui-config.hcl", 200), ("ui-config-off.json", 404)])
def test_ui_config_switches_the_ui(tmp_path: Path, name: str, served: int) -> None:
    with thread_with(tmp_path, name) as agent:
        assert status(agent, "GET", "/ui/") == served


@pytest.mark.slow
def test_only_the_port_between_agents_asks_for_a_certificate(tmp_path: Path) -> None:
    files = FileAuthority(tmp_path / "ca").issue()
    ca = files["ca_file"]
    certificate = files["cert_file"]
    key = files["key_file"]
    agent = agent_with(tmp_path, "tls-per-listener.hcl", CA=ca, CERT=certificate, KEY=key)
    (https,) = free_ports(1)
    agent.write_config("20-port.json", {"ports": {"https": https}})
    context = ssl.create_default_context(cafile=ca)
    context.check_hostname = False
    with agent:
        assert httpx.get(f"https://127.0.0.1:{https}/v1/status/leader", verify=context).is_success
        with (
            socket.create_connection(("127.0.0.1", agent.ports["server"]), timeout=30) as plain,
            context.wrap_socket(plain) as connection,
            pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"),
        ):
            connection.recv(1)


def test_the_new_token_names_have_their_permissions(tmp_path: Path) -> None:
    with thread_with(tmp_path, "token-names.hcl") as agent:
        wait_until(lambda: status(agent, "PUT", "/v1/kv/a", TOKEN) == 200, "the management token")
        assert status(agent, "PUT", "/v1/kv/a") == 403
        assert status(agent, "PUT", "/v1/kv/a", RECOVERY_TOKEN) == 403
        assert status(agent, "GET", "/v1/agent/self") == 403
        assert status(agent, "GET", "/v1/agent/self", RECOVERY_TOKEN) == 200


def test_the_later_flags_of_tokens(tmp_path: Path) -> None:
    with thread_with(tmp_path, "token-names.hcl") as agent:
        wait_until(lambda: status(agent, "PUT", "/v1/kv/a", TOKEN) == 200, "the management token")
        commands = filled("token-flags.cli").splitlines()
        printed = [command(agent, *shlex.split(line), f"-token={TOKEN}") for line in commands]
        assert 'node_prefix "" { policy = "read" }' in printed[-1]


@pytest.mark.parametrize(
    "name", ["auto-reload.hcl", "grpc-tls-address.hcl", "tls-version-spelling.hcl"]
)
def test_later_keys_are_valid(tmp_path: Path, name: str) -> None:
    agent = agent_with(tmp_path, name)
    assert "Configuration is valid!" in command(agent, "validate", str(agent.config_dir))


def test_validate_names_a_key_without_effect_and_its_line(tmp_path: Path) -> None:
    agent = agent_with(tmp_path, "validate-names-ignored-keys.hcl")
    lines = command(agent, "validate", str(agent.config_dir)).splitlines()
    assert any("ignored-keys.hcl:2" in line and "redundancy_zone_tag" in line for line in lines)


@pytest.mark.slow  # needs a network interface
@pytest.mark.parametrize("name", ["template-backquotes.hcl", "template-name-pattern.hcl"])
def test_a_template_gives_the_address_of_the_interface(tmp_path: Path, name: str) -> None:
    addresses = {
        interface: each.address
        for interface, found in psutil.net_if_addrs().items()
        for each in reversed(found)
        if each.family == socket.AF_INET and not ipaddress.ip_address(each.address).is_loopback
    }
    if not addresses:
        pytest.skip("no interface with an IPv4 address")
    interface, address = next(iter(addresses.items()))
    agent = agent_with(tmp_path, name, INTERFACE=interface)
    assert load_config([f"-config-dir={agent.config_dir}"]).config.advertise_addr == address


@pytest.mark.slow
def test_systemd_learns_that_the_agent_is_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with TemporaryDirectory() as short, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"{short}/notify")
        systemd.settimeout(30)
        monkeypatch.setenv("NOTIFY_SOCKET", f"{short}/notify")
        with agent_with(tmp_path, "systemd-notify.hcl"):
            while b"READY=1" not in systemd.recv(4096).splitlines():
                pass


@pytest.mark.slow
def test_metrics_arrive_over_udp(tmp_path: Path) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as receiver:
        receiver.bind(("127.0.0.1", 0))
        receiver.settimeout(30)
        with agent_with(tmp_path, "statsd.hcl", STUB=receiver.getsockname()[1]):
            assert receiver.recv(65536).startswith(b"consul.")


@pytest.mark.slow
def test_a_sidecar_that_is_not_registered_is_named(tmp_path: Path) -> None:
    with agent_with(tmp_path, "sidecar-dropped.hcl") as agent:
        assert list(agent.client.get("/v1/agent/services").json()) == ["orders"]
        log = agent.log_path.read_text().splitlines()
        assert any("sidecar" in line.replace("sidecar-dropped", "") for line in log)


def test_datacenter_is_another_name_of_dc(tmp_path: Path) -> None:
    arguments = filled("datacenter-parameter.args").split()
    with agent_thread(arguments=arguments, data_dir=tmp_path) as agent:
        wait_until(lambda: bool(agent.client.get("/v1/status/leader").json()), "a leader")
        assert status(agent, "PUT", "/v1/kv/far?dc=elsewhere") == 500
        assert status(agent, "PUT", "/v1/kv/far?datacenter=elsewhere") == 500
        assert status(agent, "GET", "/v1/kv/far") == 404
