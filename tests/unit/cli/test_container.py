"""The first process of the image, tested without a container."""

import itertools
import json
import os
import re
import shlex
import shutil
import signal
import stat
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
import yaml

from registry.cli import container
from registry.cli.container import Account, account_of, change_owner, command_line, data_dirs
from registry.cli.container_settings import IMAGE_CONFIG_DIR, container_flags
from registry.cli.container_variables import REPLACEMENTS, validate_variables
from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.config.flags import agent_help
from registry.testing.ports import free_ports
from registry.testing.process import wait_until
from support.platforms.linux import needs_linux

AGENT = ["registry", "agent", "-data-dir=/consul/data", "-config-dir=/consul/config"]

#: The entry point with other directories, below its first argument, and a user that exists here.
IMAGE = """
import sys
from pathlib import Path
from registry.cli import container
root = Path(sys.argv[1])
container.DATA_DIR, container.CONFIG_DIR = root / "data", root / "config"
container.USER = "root"
sys.exit(container.main(sys.argv[2:]))
"""

IMAGE_FILES = Path(__file__).resolve().parents[3] / "examples" / "docker-compose"

needs_root = pytest.mark.skipif(os.getuid() != 0, reason="only root can change owners")


@pytest.mark.parametrize(
    ("words", "environment", "command"),
    [
        ("agent -dev", {}, [*AGENT, "-dev"]),
        ("-version", {}, ["registry", "-version"]),
        ("", {}, ["registry"]),
        ("members -wan", {}, ["registry", "members", "-wan"]),
        ("kv get a", {}, ["registry", "kv", "get", "a"]),
        ("version", {}, ["registry", "version"]),
        ("no-such-program", {}, ["registry", "no-such-program"]),
        ("sh -c true", {}, ["sh", "-c", "true"]),
    ],
)
def test_the_command_for_the_container_arguments(
    words: str, environment: dict[str, str], command: list[str]
) -> None:
    assert command_line(words.split(), environment) == command


@pytest.mark.parametrize(
    ("environment", "flags"),
    [
        (
            {"CONSUL_BIND_INTERFACE": "eth0", "CONSUL_CLIENT_INTERFACE": "eth1"},
            ['-bind={{ GetInterfaceIP "eth0" }}', '-client={{ GetInterfaceIP "eth1" }}'],
        ),
        (
            {
                "CONSUL_BIND": "-bind ::1",
                "CONSUL_BIND_INTERFACE": "a",
                "CONSUL_CLIENT": "-client=b",
            },
            ["-bind", "::1", "-client=b"],
        ),
    ],
)
def test_the_variables_of_addresses_become_flags(environment, flags):
    environment = environment | {IMAGE_CONFIG_DIR: "/etc/a"}
    assert container_flags([], [], environment) == ["-config-dir=/etc/a", *flags]
    assert container_flags([], ["/etc/a"], environment) == flags


def test_consul_is_another_name_of_the_command_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "consul"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert command_line(["consul", "agent", "-dev"], {}) == ["consul", "agent", "-dev"]


def test_data_directories_of_a_command_line() -> None:
    command = ["registry", "agent", "-data-dir=/a", "-data-dir", "/b", "--data-dir=/c", "-data-dir"]
    assert list(data_dirs(command)) == [Path("/a"), Path("/b"), Path("/c")]


@pytest.mark.slow
@needs_root
def test_the_owner_of_volumes_is_changed(tmp_path: Path) -> None:
    """The owner changes for everything inside, but not for the target of a link."""
    volume = tmp_path / "data"
    outside = tmp_path / "outside"
    (volume / "store").mkdir(parents=True)
    for path in (volume / "store" / "log", outside):
        path.write_text("x")
    (volume / "link").symlink_to(outside)
    change_owner(volume, Account(12345, 23456, "/"))
    for path in (volume, *volume.rglob("*")):
        assert (path.lstat().st_uid, path.lstat().st_gid) == (12345, 23456)
    assert outside.stat().st_uid == 0


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize(
    ("environment", "account"),
    [
        ({}, Account(0, 0, "/root")),
        ({"CONSUL_UID": "1000", "CONSUL_GID": "1001"}, Account(1000, 1001, "/root")),
        ({"CONSUL_DISABLE_PERM_MGMT": ""}, None),
    ],
)
def test_the_account_that_the_agent_runs_as(
    monkeypatch: pytest.MonkeyPatch, environment: dict[str, str], account: Account | None
) -> None:
    monkeypatch.setattr(container, "USER", "root")
    assert account_of(environment) == account


@pytest.mark.slow
@needs_root
def test_a_user_that_is_not_a_number_is_refused(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(container, "USER", "root")
    monkeypatch.setenv("CONSUL_UID", "app")
    assert container.main(["agent"]) == 1
    assert capsys.readouterr().err == "==> CONSUL_UID must be a number, not 'app'\n"


@pytest.mark.slow
@needs_root
def test_commands_run_as_the_account() -> None:
    script = (
        "from registry.cli.container import *\n"
        "sys.exit(run(['sh', '-c', 'id -u; id -G; echo $HOME'], Account(12345, 23456, '/home')))"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("12345\n23456\n/home\n", "")


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize(("variable", "mask"), [("CONSUL_ALLOW_PRIVILEGED_PORTS", 0x400), ("A", 0)])
@needs_linux("capabilities")
def test_only_the_capability_for_low_ports_is_passed_on(variable: str, mask: int) -> None:
    script = (
        "from registry.cli import container as c; c.PROGRAMS = ('grep',)\n"
        "c.run(['grep', 'CapEff', '/proc/self/status'], c.Account(12345, 23456, '/'))"
    )
    output = subprocess.check_output(
        [sys.executable, "-c", script], env=os.environ | {variable: ""}
    )
    assert int(output.split()[1], 16) == mask


@pytest.mark.parametrize(
    "name", ["CONSUL_RETRY_JOIN_ADDRESS", "CONSUL_GOSSIP_ENCRYPTION_KEY_FILE", "CONSUL_BIND"]
)
def test_a_variable_that_would_not_work_is_refused_by_name(tmp_path, name):
    with started(tmp_path, "agent", "-dev", **{name: "x"}) as process:
        status, output = ended(process)
    assert status == 1
    assert name in output


def test_service_links_and_variables_beside_their_flags_are_accepted() -> None:
    names = ("PORT", "UI_PORT", "SERVICE_HOST", "DNS_PORT_53_UDP_ADDR", "HTTP_ADDR", "NODE_NAME")
    validate_variables([*AGENT, "--node=x"], {f"CONSUL_{name}": "x" for name in names})


def test_the_replacements_of_variables_exist() -> None:
    flags = {each for each in REPLACEMENTS.values() if each.startswith("-")}
    assert flags <= set(re.findall(r"-[a-z-]+", agent_help()))


@contextmanager
def started(
    root: Path, *words: str, prefix: Sequence[str] = (), **environment: str
) -> Iterator[subprocess.Popen[str]]:
    """Run the entry point with its volumes in `root`. It is killed at the end."""
    for name in ("data", "config"):
        (root / name).mkdir(exist_ok=True)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    with subprocess.Popen(
        [*prefix, sys.executable, "-c", IMAGE, str(root), *words],
        env={**os.environ, **environment, "PATH": path},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def ended(process: subprocess.Popen[str]) -> tuple[int, str]:
    """The exit status and the output."""
    output, _ = process.communicate(timeout=20)
    return process.returncode, output


@pytest.mark.parametrize(("script", "status"), [("exit 3", 3), ("kill -KILL $$", 137)])
def test_the_exit_status_of_the_command_is_returned(
    tmp_path: Path, script: str, status: int
) -> None:
    with started(tmp_path, "sh", "-c", script) as process:
        assert ended(process) == (status, "")


def test_a_program_that_cannot_be_started(tmp_path: Path) -> None:
    program = tmp_path / "program"
    program.write_text("#!/no/such/interpreter\n")
    program.chmod(0o755)
    with started(tmp_path, str(program)) as process:
        status, output = ended(process)
    assert status == 127
    assert output.startswith(f"==> cannot run {program}: ")


def test_signals_reach_the_children_of_a_shell(tmp_path: Path) -> None:
    """A shell handles a signal only after its child has ended, so the child must get it too."""
    script = "trap 'exit 7' TERM; sh -c 'echo ready; exec sleep 600'"
    with started(tmp_path, "sh", "-c", script) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGTERM)
        assert process.wait(20) == 7


@pytest.mark.slow
@needs_root
def test_orphans_are_reaped(tmp_path: Path) -> None:
    """Process 1 of a PID namespace inherits orphans, like process 1 of a container."""
    prefix = ["unshare", "--pid", "--fork", "--mount-proc"]
    if shutil.which("unshare") is None or subprocess.run([*prefix, "true"]).returncode:
        pytest.skip("cannot make a PID namespace")
    # The inner shell leaves its `sleep` behind, which stays in /proc until it is reaped.
    script = f"""
        cd {tmp_path}
        sh -c 'sleep 0.1 & echo $! >orphan'
        while [ -d /proc/$(cat orphan) ]; do sleep 0.05; done
        echo reaped
    """
    with started(tmp_path, "sh", "-c", script, prefix=prefix) as process:
        assert ended(process) == (0, "reaped\n")


@needs_linux("the interface lo")
def test_an_agent_started_like_in_compose_files(tmp_path: Path) -> None:
    names = ("http", "dns", "serf_lan", "serf_wan", "server")
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    config = {"ports": ports, "node_name": "n1", "datacenter": "here"}
    client = Client(Settings(address=f"127.0.0.1:{ports['http']}"))
    (tmp_path / "etc").mkdir()
    with started(
        tmp_path,
        *("agent", "-server", "-bootstrap-expect=1"),
        CONSUL_LOCAL_CONFIG=json.dumps(config),
        CONSUL_CONFIG_DIR=str(tmp_path / "etc"),
        CONSUL_DATA_DIR=str(tmp_path / "volume"),
        CONSUL_BIND_INTERFACE="lo",
        CONSUL_CLIENT_INTERFACE="lo",
    ) as process:

        def has_leader() -> bool:
            assert process.poll() is None, ended(process)
            with suppress(AgentUnreachable, ApiError):
                return bool(client.get("/v1/status/leader").json())
            return False

        wait_until(has_leader, "a leader")
        config_view = client.get("/v1/agent/self").json()["Config"]
        assert (config_view["Datacenter"], config_view["NodeName"]) == ("here", "n1")
        assert stat.S_IMODE((tmp_path / "etc" / "local.json").stat().st_mode) == 0o600
        assert any((tmp_path / "volume").iterdir())
        process.send_signal(signal.SIGUSR2)
        status, output = ended(process)
    assert status == 0, output
    assert "Gracefully shutting down agent: reason=restart" in output


@needs_linux("the interface lo")
@pytest.mark.parametrize(
    ("command", "reads_mounted"),
    [
        ("registry agent -dev", True),
        ("sh -c 'exec registry agent -dev'", True),
        ("registry agent -dev -config-dir={root}/config/", True),
        ("registry agent -dev -config-file={root}/own.json", False),
    ],
)
def test_each_form_of_the_command_gets_the_settings(tmp_path, command, reads_mounted):
    names = ("http", "dns", "serf_lan", "serf_wan", "server")
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    local = {"ports": ports, "acl": {"enabled": True, "default_policy": "deny"}}
    (tmp_path / "config").mkdir()
    (tmp_path / "config" / "name.json").write_text('{"node_name": "mounted"}')
    (tmp_path / "config" / "ca.pem").write_text("no configuration")
    (tmp_path / "own.json").write_text('{"node_name": "own"}')
    words = shlex.split(command.format(root=tmp_path))
    variables = {"CONSUL_LOCAL_CONFIG": json.dumps(local), "CONSUL_CLIENT_INTERFACE": "lo"}
    with started(tmp_path, *words, **variables) as process:
        head = "".join(itertools.takewhile(lambda line: "Log data" not in line, process.stdout))
        client = Client(Settings(address=f"127.0.0.1:{ports['http']}"))
        with pytest.raises(ApiError, match="403"):
            client.kv_put("a", b"1")
        process.terminate()
        ended(process)
    assert re.findall(r"Node name: '(\w+)'", head) == ["mounted" if reads_mounted else "own"]
    assert re.findall(r"(\w+\.\w+) is not read", head) == ([] if reads_mounted else ["name.json"])


def test_an_unusable_configuration_directory_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(container, "CONFIG_DIR", tmp_path / "none")
    monkeypatch.setattr(container, "USER", "root")
    monkeypatch.setenv("CONSUL_LOCAL_CONFIG", "{}")
    assert container.main(["agent"]) == 1
    assert "CONSUL_LOCAL_CONFIG cannot be used" in capsys.readouterr().err


def test_the_entry_point_of_the_image() -> None:
    program = IMAGE_FILES / "docker-entrypoint.sh"
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    done = subprocess.run(
        [program, "sh", "-c", "echo $0 ran"],
        env={**os.environ, "PATH": path},
        capture_output=True,
        text=True,
    )
    assert (done.stdout, done.stderr) == ("sh ran\n", "")


def test_the_image_names_its_directory_for_agents_that_replace_the_entry_point():
    lines = (IMAGE_FILES / "Dockerfile").read_text().splitlines()
    assert f"ENV {IMAGE_CONFIG_DIR}={container.CONFIG_DIR}" in lines


def test_the_compose_example_keeps_its_data_in_volumes() -> None:
    """The volumes have the usual names, at the data directory of the entry point."""
    compose = yaml.safe_load((IMAGE_FILES / "docker-compose.yml").read_text())
    assert list(compose["services"]) == list(compose["volumes"])
    for name, service in compose["services"].items():
        (data_dir,) = data_dirs(command_line(shlex.split(service["command"]), {}))
        assert service["volumes"] == [f"{name}:{data_dir}"]


def test_the_compose_example_publishes_its_ports_only_on_loopback() -> None:
    """Its cluster has no access control, and Docker's published ports bypass a firewall."""
    services = yaml.safe_load((IMAGE_FILES / "docker-compose.yml").read_text())["services"].values()
    ports = [port for service in services for port in service.get("ports", [])]
    assert {port.partition(":")[0] for port in ports} == {"127.0.0.1"}
    assert not any("network_mode" in service for service in services)
