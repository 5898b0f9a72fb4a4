"""`registry init` and exactly the commands that it prints give a secured cluster."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import dns.message
import dns.query
import pytest

from registry.cli.init.command import LOCAL_SERVERS
from registry.cli.init.directory import ClusterDirectory
from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.errors import RegistryError
from registry.rpc.connection import dial
from registry.rpc.stream import Hello
from registry.testing.agent_thread import agent_thread
from registry.testing.process import wait_until
from support.access.secure_agents import security_of
from support.platforms.linux import needs_loopback_addresses
from tools.docs.manual import DOCS
from tools.docs.terminal import section

SERVER = LOCAL_SERVERS[0].address
CLIENT = "127.0.0.14"

pytestmark = [
    pytest.mark.slow,
    needs_loopback_addresses,
]

Shell = Callable[..., str]


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("init")


@pytest.fixture(scope="module")
def shell(home: Path) -> Iterator[Shell]:
    """Runs lines in a shell, and returns their output. Its background jobs end with the tests."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"

    def end_group(leader: int) -> None:
        with suppress(ProcessLookupError):
            os.killpg(leader, signal.SIGKILL)

    def run(*lines: str) -> str:
        with subprocess.Popen(
            ["sh", "-ec", "\n".join(lines)],
            cwd=home,
            env=os.environ | {"PATH": path},
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        ) as process:
            stack.callback(end_group, process.pid)
            output = process.communicate()[0]
        assert process.returncode == 0, [log.read_text() for log in home.glob("*/data/*.log")]
        return output

    with ExitStack() as stack:
        yield run


def commands_in(output: str) -> list[str]:
    return re.findall(r"^    (\S.*)", output, re.M)


@pytest.fixture(scope="module")
def cluster(shell: Shell, home: Path) -> Iterator[ClusterDirectory]:
    """Three servers, and the client agent `web`, which was added later."""
    printed = shell("registry init")
    commands = commands_in(printed)
    assert len(commands) == 3
    writes = (
        "registry kv put app/port 80",
        "registry release set app -force -secret password=hunter2",
    )
    assert "Success! Release 1" in shell(*commands, *writes)
    shell(*commands_in(shell(f"registry init -add -client=web={CLIENT}")))
    directory = ClusterDirectory(home / "registry-cluster")
    wait_until(lambda: "Synced node info" in log_of(directory, "web"), "its node", seconds=90)
    yield directory
    shell(*re.findall(r"`(kill .*)`", printed))
    wait_until(lambda: not any(directory.data.glob("*.pid")), "the end of the agents", seconds=100)


def log_of(cluster: ClusterDirectory, host: str) -> str:
    log = cluster.data / f"{host}.log"
    return log.read_text() if log.exists() else ""


def admin_of(cluster: ClusterDirectory, **changes: Any) -> Client:
    return Client(cluster.client_settings(LOCAL_SERVERS[0])._replace(**changes))


def config_of(cluster: ClusterDirectory, host: str) -> Any:
    return json.loads((cluster.hosts / host / "agent.json").read_text())


@pytest.mark.essential
def test_the_self_checks_find_nothing(cluster: ClusterDirectory) -> None:
    def findings() -> list[Any]:
        found = admin_of(cluster).get("/v1/operator/findings").json()
        return [each for each in found if each["Check"] != "disk"]  # that of this machine

    wait_until(lambda: not findings(), lambda: str(findings()))


def test_a_request_needs_a_token(cluster: ClusterDirectory) -> None:
    assert admin_of(cluster).kv_get("app/port") == b"80"
    for client in (admin_of(cluster, token_file=""), Client(Settings(f"{CLIENT}:8500"))):
        with pytest.raises(ApiError, match="403"):
            client.kv_get("app/port")
        assert client.get("/v1/catalog/nodes").json() == []


def test_https_needs_a_certificate(cluster: ClusterDirectory) -> None:
    assert admin_of(cluster).get("/v1/status/peers").json()
    with pytest.raises(AgentUnreachable):
        admin_of(cluster, client_cert="", client_key="").get("/v1/status/peers")


def test_the_server_port_needs_a_certificate_besides_the_gossip_key(
    cluster: ClusterDirectory,
) -> None:
    async def connect(**keys: str) -> None:
        security = security_of({"encrypt": cluster.cluster().gossip_key, **keys})
        with closing(await dial(f"{SERVER}:8300", Hello("dc1", "caller"), security=security)):
            pass

    files = cluster.client_settings(LOCAL_SERVERS[0])
    asyncio.run(
        connect(ca_file=files.ca_file, cert_file=files.client_cert, key_file=files.client_key)
    )
    with pytest.raises(RegistryError, match="certificate required"):
        asyncio.run(connect(ca_file=files.ca_file))
    with pytest.raises(RegistryError):
        asyncio.run(connect())


def test_gossip_needs_the_key(cluster: ClusterDirectory, tmp_path: Path) -> None:
    def join(name: str, **keys: str) -> None:
        config = {"node_name": name, **keys}
        with agent_thread(config=config, arguments=(), data_dir=tmp_path / name) as agent:
            agent.client.put(f"/v1/agent/join/{SERVER}:8301")

    with pytest.raises(ApiError, match="Failed to join"):
        join("stranger")
    join("friend", encrypt=cluster.cluster().gossip_key)
    names = {member["Name"] for member in admin_of(cluster).get("/v1/agent/members").json()}
    assert names & {"stranger", "friend"} == {"friend"}


@pytest.mark.parametrize("agent", [SERVER, CLIENT])
def test_dns_answers(cluster: ClusterDirectory, agent: str) -> None:
    def answer() -> list[str]:
        question = dns.message.make_query("web.node.consul", "A")
        return [str(each[0]) for each in dns.query.tcp(question, agent, 30, 8600).answer]

    wait_until(lambda: CLIENT in answer(), "the address of the client agent")


@pytest.mark.parametrize(("token", "node"), [("agent", "server-1"), ("dns", "web")])
def test_the_tokens_of_a_client_agent_have_no_further_rights(
    cluster: ClusterDirectory, token: str, node: str
) -> None:
    secret = config_of(cluster, "web")["acl"]["tokens"][token]
    client = admin_of(cluster, token_file="", token=secret)
    with pytest.raises(ApiError, match="Permission denied"):
        client.put("/v1/catalog/register", json_body={"Node": node, "Address": "10.0.0.1"})
    with pytest.raises(ApiError, match="Permission denied"):
        client.kv_get("app/port")


@pytest.mark.essential
def test_a_token_is_created_once_and_stays_revoked(cluster: ClusterDirectory, shell: Shell) -> None:
    admin = admin_of(cluster)
    create = "registry init -create-tokens"
    shell("registry init -add -client=spare=127.0.0.15")
    shell(create)
    spare = admin_of(cluster, token_file="", token=cluster.tokens()["spare"]["SecretID"])
    admin.delete(f"/v1/acl/token/{spare.get('/v1/acl/token/self').json()['AccessorID']}")
    shell(create)
    assert "Agent spare" not in {each["Description"] for each in admin.get("/v1/acl/tokens").json()}


def test_secrets_are_encrypted_and_requests_are_audited(cluster: ClusterDirectory) -> None:
    def content(pattern: str) -> bytes:
        found = []
        for path in filter(Path.is_file, cluster.data.glob(pattern)):
            with suppress(FileNotFoundError):  # the agents are running
                found.append(path.read_bytes())
        return b"".join(found)

    wait_until(lambda: b"/v1/kv/app/port" in content("server-1/audit*"), "an audit line")
    assert b"hunter2" not in content("**/*")
    assert content("*.log").count(b"Gossip: true, TLS-Outgoing: true, TLS-Incoming: true") == 4
    assert b"access control is on, but" not in content("*.log")


def merged(settings: dict[str, Any], more: dict[str, Any]) -> dict[str, Any]:
    return settings | {key: settings.get(key, {}) | value for key, value in more.items()}


def test_access_control_is_turned_off_by_the_manual(
    cluster: ClusterDirectory, shell: Shell
) -> None:
    """Must run last: it opens the cluster."""
    text = section(DOCS / "access-control.md", "Turn it off")
    allow, server_off, client_off = map(json.loads, re.findall(r"```json\n(.*)", text))
    *removals, validate, ok_to_stop = re.findall(r"(?m)^\$ (?:sudo .*/bin/)?(.*)", text)
    servers = {each.name: each.address for each in LOCAL_SERVERS}
    admin = admin_of(cluster)
    admin_shell = partial(shell, ". registry-cluster/admin/env.sh")

    def edit(name: str, more: dict[str, Any]) -> None:
        file = cluster.hosts.parent / name
        file.write_text(json.dumps(merged(json.loads(file.read_text()), more)))

    def validated(host: str) -> str:
        command = validate.replace("/etc/registry.d", f"registry-cluster/hosts/{host}")
        return shell(f"{command} 2>&1 || :")

    def is_served(address: str) -> bool:
        with suppress(AgentUnreachable, ApiError):
            token = (cluster.hosts.parent / "admin/management.token").read_text().strip()
            client = Client(Settings(address=f"{address}:8500", token=token))
            return client.get("/v1/kv/app/port?raw").body == b"80"
        return False

    def restart(host: str) -> None:
        assert "Configuration is valid!" in validated(host)
        if host in servers:
            asking = f"{ok_to_stop.replace('server-1', host)} || :"
            wait_until(lambda: "Yes, " in admin_shell(asking), f"a yes for {host}", seconds=90)
        pid_file = cluster.data / f"{host}.pid"
        os.kill(int(pid_file.read_text()), signal.SIGUSR2)
        wait_until(lambda: not pid_file.exists(), f"the end of {host}", seconds=90)
        log = f"registry-cluster/data/{host}.log"
        shell(f"registry agent -config-dir=registry-cluster/hosts/{host} >>{log} 2>&1 &")
        # Also while only some of the agents have access control.
        wait_until(lambda: is_served(servers.get(host, CLIENT)), f"an answer of {host}", seconds=90)

    def leader_last() -> list[str]:
        leader = admin.get("/v1/status/leader").json()
        return sorted(servers, key=lambda name: leader.startswith(f"{servers[name]}:"))

    # Only shortens the wait for each yes.
    admin_shell("registry operator autopilot set-config -server-stabilization-time=100ms")
    admin_shell(*(each.replace("web db.password", "app password") for each in removals))
    edit("server.json", allow)
    for host in leader_last():
        restart(host)

    edit("server.json", {"acl": server_off["acl"]})
    assert "secrets requires 'acl.enabled = true'" in validated("server-1")
    edit("server.json", server_off)
    edit("client.json", client_off)
    for host in ("web", *leader_last()):
        restart(host)

    with pytest.raises(ApiError, match="ACL support disabled"):
        admin.get("/v1/acl/tokens")
    assert Client(Settings(address=f"{CLIENT}:8500")).put("/v1/kv/open").json()
    status = partial(admin_shell, "registry status || echo FAILED")
    wait_until(lambda: "FAILED" not in status(), status, seconds=90)
