"""The move of a single server in its directory. Made-up records stand for what Consul reads."""

import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from msgspec.structs import replace

from registry import builtins
from registry.agent.process.startup import read_startup
from registry.agent.roles.server import open_store
from registry.config.data_dir import FENCE_FILE, awaits_move
from registry.errors import ConfigError, StorageError
from registry.features.from_consul.server import consul_log, move
from registry.features.from_consul.server.fence import is_fenced, locked_log
from registry.raft.messages import LogPosition, Peer, VotingRole
from registry.state.kv import get_entry
from registry.testing.ports import free_ports
from support.from_consul.consul_archives import LAST_INDEX, Record, key, node, state_parts

ID = "11111111-2222-3333-4444-555555555555"


class Directory:
    def __init__(self, path: Path) -> None:
        self.path = path
        (path / "raft").mkdir()
        (path / "raft/raft.db").touch()
        (path / "node-id").write_text(ID)
        port = f"-server-port={free_ports(1)[0]}"
        self.flags = ["-server", "-bind=127.0.0.1", f"-data-dir={path}", port]
        _, self.plugins, self.loaded, _ = read_startup(self.flags, builtins.load())

    def move(self, *records: Record, index: int = LAST_INDEX, server_id: str = ID) -> None:
        (state := self.path / "state.bin").write_bytes(b"".join(state_parts(records)))
        log = consul_log.ConsulLog(LogPosition(2, index), (Peer(server_id, "127.0.0.1:1"),), state)
        assert awaits_move(str(self.path))
        with patch.object(move, "read_log", return_value=log):
            move.move_server(self.loaded, self.plugins)
        assert not awaits_move(str(self.path))

    def has(self, name: bytes) -> bool:
        with closing(open_store(self.loaded.config, self.path / "registry", self.plugins)) as store:
            return get_entry(store, name) is not None


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Directory:
    monkeypatch.setenv(consul_log.PROGRAM_VARIABLE, sys.executable)
    return Directory(tmp_path)


@pytest.mark.parametrize("step", ["import_directory", "write_fence", "set_aside", "seed_founder"])
def test_a_move_that_ends_after_any_step_is_repeated(directory: Directory, step: str) -> None:
    do = getattr(move, step)

    def do_and_end(*arguments: object) -> None:
        do(*arguments)
        raise OSError(5, "ended")

    with patch.object(move, step, do_and_end), pytest.raises(StorageError, match="ended"):
        directory.move(key("a"))
    directory.move(key("a"))
    assert directory.has(b"a")


@pytest.mark.parametrize(
    ("records", "reason"),
    [([node("n"), node("N")], "start Consul again")],
)
def test_consul_can_start_after_a_refusal(
    directory: Directory, records: list[Record], reason: str
) -> None:
    with pytest.raises(StorageError, match=reason):
        directory.move(*records)
    assert [each.name for each in (directory.path / "raft").iterdir()] == ["raft.db"]


def test_only_a_consul_that_got_our_state_replaces_it(directory: Directory) -> None:
    directory.move(key("a"))
    (directory.path / FENCE_FILE).unlink()
    with pytest.raises(StorageError, match="without the state that this server had"):
        directory.move(key("b"))
    assert directory.has(b"a")
    directory.move(key("b"), index=LAST_INDEX + 10)  # the move itself has used a few
    assert (directory.has(b"a"), directory.has(b"b")) == (False, True)
    assert list(directory.path.glob("registry/replaced-*/store"))


def test_a_loss_must_be_accepted(directory: Directory) -> None:
    with pytest.raises(StorageError, match=r"would lose 1 intentions: no service mesh\. Start"):
        directory.move((12, {}), (13, {}))
    assert not is_fenced(directory.path)
    (accepted := directory.path / "move-despite-losses").touch()
    directory.move((12, {}))
    assert not accepted.exists()


def test_a_log_without_ids_is_refused(directory: Directory) -> None:
    with pytest.raises(StorageError, match="raft_protocol = 3"):
        directory.move(server_id="127.0.0.1:1")


def test_the_bridge_must_trust_the_clients_of_auto_encrypt(directory: Directory) -> None:
    config = directory.loaded.config
    bridge = Mock(bridge=True, client_ca_file="")
    config = replace(config, auto_encrypt=replace(config.auto_encrypt, allow_tls=True))
    loaded = replace(directory.loaded, config=config, plugin_settings={"consul-move": bridge})
    with pytest.raises(StorageError, match="client_ca_file"):
        move.move_server(loaded, directory.plugins)
    bridge.client_ca_file = "roots.pem"
    assert "client_ca_file" not in str(move.preview_move(loaded, directory.plugins))


@pytest.mark.parametrize("other", ["dc1", "dc2"])
def test_a_datacenter_that_has_joined_this_one_is_named(directory: Directory, other: str) -> None:
    (directory.path / "serf").mkdir()
    lines = f"alive: a.b.dc1 10.0.0.1:8302\nalive: c.{other} 10.0.0.2:8302\nclock: 1\n"
    (directory.path / "serf/remote.snapshot").write_text(lines)
    found = str(move.preview_move(directory.loaded, directory.plugins))
    assert ("other datacenters" in found) == (other == "dc2")


@pytest.mark.parametrize("cure", ["failed", "server", "accepted"])
def test_live_clients_need_the_bridge(directory: Directory, cure: str) -> None:
    def member(status: str) -> list[Record]:
        check = {"Node": "c", "CheckID": "serfHealth", "Name": "serf", "Status": status}
        return [node("c"), node("c", Check=check)]

    with pytest.raises(StorageError, match=r"such as c, .*consul-move"):
        directory.move(*member("passing"))
    assert not is_fenced(directory.path)
    records = member("critical" if cure == "failed" else "passing")
    if cure == "server":
        records.append(node("c", Service={"ID": "consul", "Service": "consul"}))
    elif cure == "accepted":
        (directory.path / "move-without-bridge").touch()
    directory.move(*records)


def test_a_log_in_use_is_refused(directory: Directory) -> None:
    with locked_log(directory.path), pytest.raises(StorageError, match="still uses"):
        directory.move()


def test_no_blank_server_starts_without_the_feature(directory: Directory) -> None:
    flags = [*directory.flags, '-hcl=plugins { disable = ["from_consul"] }']
    with pytest.raises(ConfigError, match="belongs to a Consul server, and the feature"):
        read_startup(flags, builtins.load())


def test_a_program_that_does_not_read_the_log_is_no_empty_log(directory: Directory) -> None:
    with pytest.raises(StorageError, match="cannot read a copy"):
        move.move_server(directory.loaded, directory.plugins)
    assert not is_fenced(directory.path)


def test_our_own_consul_command_is_not_taken_for_consul(
    directory: Directory, monkeypatch: pytest.MonkeyPatch
) -> None:
    (script := directory.path / "consul").write_text("#!/usr/bin/python\n")
    script.chmod(0o755)
    monkeypatch.delenv(consul_log.PROGRAM_VARIABLE)
    monkeypatch.setenv("PATH", str(directory.path))
    (finding,) = move.preview_move(directory.loaded, directory.plugins)
    assert "docker run" in finding.reason


@pytest.mark.parametrize(
    ("servers", "expected"),
    [
        ("[]", ()),
        (
            '"[{Suffrage:Voter ID:a Address:[::1]:1} {Suffrage:Nonvoter ID:b Address:h:2}]"',
            (Peer("a", "[::1]:1"), Peer("b", "h:2", VotingRole.LEARNER)),
        ),
        ('"[{Suffrage:Voter Name:a}]"', None),
        ('"[{ID:a Tags:[]}]"', None),
    ],
)
def test_the_servers_in_consuls_output(servers: str, expected: object) -> None:
    line = f"[INFO]  agent.server.raft: initial configuration: index=1 servers={servers}\n"
    assert consul_log.servers_in(line) == expected


def test_consul_can_ask_for_its_address_while_it_applies_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CONSUL_HTTP_SSL", "true")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "agent").write_text(
        "import http.client, os\n"
        "assert 'CONSUL_HTTP_SSL' not in os.environ\n"
        "api = http.client.HTTPConnection(os.environ['CONSUL_HTTP_ADDR'])\n"
        "api.request('GET', '/v1/agent/self')\n"
        "print(api.getresponse().read())"
    )
    assert '"BindAddr": "127.0.0.1"' in consul_log._run(sys.executable, tmp_path)


def test_the_commands_for_docker_name_this_container(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (mounts := tmp_path / "mountinfo").write_text(
        f"7 6 8:1 /docker/volumes/{'a' * 64}/_data /consul/data rw - ext4 /dev/sda1 rw\n"
        f"8 6 8:1 /docker/containers/{'c' * 64}/hostname /etc/hostname rw - ext4 /dev/sda1 rw\n"
    )
    monkeypatch.setattr(consul_log, "MOUNTS", mounts)
    monkeypatch.delenv(consul_log.PROGRAM_VARIABLE, raising=False)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(StorageError, match=r"--volumes-from c{12} .* && docker start c{12}$"):
        consul_log.find_program(tmp_path)


def test_the_port_of_consuls_copy_stays_reserved_for_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel once gave the port to another socket before Consul had started."""
    (tmp_path / "agent").write_text(
        "import json, socket\n"
        "address = '127.0.0.1', json.load(open('config.json'))['ports']['server']\n"
        "try: socket.socket().bind(address)\n"
        "except OSError: print('reserved')\n"
        "socket.create_server(address), print('listens')\n"
    )
    monkeypatch.chdir(tmp_path)
    assert consul_log._run(sys.executable, tmp_path).split() == ["reserved", "listens"]
