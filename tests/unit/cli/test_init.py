"""The files of `registry init`. `tests/cluster/commands/test_init.py` runs a cluster from them."""

import json
import os
import shutil
import stat
import subprocess
from pathlib import Path
from typing import Any

import pytest

from registry.testing.command_line import RunCommand

CLUSTER = Path("registry-cluster")
SERVERS = ("-server=a=10.0.0.1", "-server=b=10.0.0.2", "-server=c=fd00::3")


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def contents(folder: str = "") -> dict[Path, str]:
    return {path: path.read_text() for path in (CLUSTER / folder).rglob("*") if path.is_file()}


def config(host: str, file: str = "agent.json") -> Any:
    return json.loads((CLUSTER / "hosts" / host / file).read_text())


def test_each_host_gets_only_its_own_secrets(cli: RunCommand) -> None:
    done = cli("init", *SERVERS, "-client=web", "-client=db=10.0.0.9")
    assert (done.status, done.err) == (0, "")

    def holders(secret: str) -> set[str]:
        assert secret not in done.out
        return {path.parent.name for path, text in contents("hosts").items() if secret in text}

    admin = {path.name: text.strip() for path, text in contents("admin").items()}
    assert holders(admin["consul-agent-ca-key.pem"]) == holders(admin["cli-key.pem"]) == set()
    assert holders(admin["management.token"]) == holders(admin["secrets.keys"]) == {"a", "b", "c"}
    assert holders("PRIVATE KEY") == {"a", "b", "c"}
    assert holders(config("web")["acl"]["tokens"]["agent"]) == {"web"}
    assert holders(config("web")["encrypt"]) == {"a", "b", "c", "web", "db"}
    for path in (CLUSTER, *CLUSTER.rglob("*")):
        assert stat.S_IMODE(path.stat().st_mode) == (0o700 if path.is_dir() else 0o600), path


@pytest.mark.parametrize("host", ["a", "c", "web"])
def test_the_configuration_of_a_host_is_valid(cli: RunCommand, host: str) -> None:
    cli("init", *SERVERS, "-client=web", "-datacenter=west")
    folder = CLUSTER / "hosts" / host
    for path in folder.glob("*.json"):
        path.write_text(path.read_text().replace("/etc/registry.d", str(folder)))
    done = cli("validate", str(folder))
    assert done.status == 0, done
    assert (config(host)["client_addr"], config(host)["datacenter"]) == ("127.0.0.1", "west")


@pytest.mark.parametrize("host", ["a", "web"])
def test_a_copy_that_leaves_out_the_link_is_still_protected(cli: RunCommand, host: str) -> None:
    cli("init", *SERVERS, "-client=web=10.0.0.4")
    own = config(host)  # `rsync -r` skips links
    assert (own["acl"]["enabled"], own["acl"]["default_policy"]) == (True, "deny")
    assert own["tls"]["defaults"]["verify_outgoing"]
    assert own["audit"]["enabled"]


def test_first_and_added_hosts_filter_their_audit_log(cli: RunCommand) -> None:
    cli("init", *SERVERS, "-client=web")
    cli("init", "-add", "-server=d=10.0.0.5", "-client=db")
    for host in "a", "web", "d", "db":
        assert "/v1/health/*" in config(host)["audit"]["filter"]["lookups"]["endpoints"]


def test_nothing_is_replaced(cli: RunCommand) -> None:
    cli("init", *SERVERS)
    before = contents()
    assert "is not empty" in cli("init").err
    assert "hosts/A exists" in cli("init", "-add", "-client=new", "-client=A").err
    assert "Two hosts have 10.0.0.1" in cli("init", "-add", "-server=d=10.0.0.1").err
    assert contents() == before


def test_an_added_server_joins_and_never_founds_a_cluster(cli: RunCommand) -> None:
    assert "fewer than three servers" in cli("init", "-server=a=10.0.0.1").out
    assert cli("init", "-add", "-server=b=fd00::2").status == 0
    assert cli("init", "-add", "-client=web").status == 0
    assert [config(host)["bootstrap_expect"] for host in "ab"] == [1, 0]
    assert config("b")["retry_join"] == ["10.0.0.1"]
    assert config("web")["retry_join"] == ["10.0.0.1", "[fd00::2]"]
    assert config("web")["encrypt"] == config("a")["encrypt"]


def test_the_other_hosts_learn_of_an_added_server(cli: RunCommand) -> None:
    cli("init", "-server=a=10.0.0.1", "-client=web", "-client=cloud")
    own = json.dumps(config("cloud") | {"retry_join": ["provider=aws tag_key=a tag_value=b"]})
    (CLUSTER / "hosts/cloud/agent.json").write_text(own)
    (CLUSTER / "hosts/web/agent.json").write_text(json.dumps(config("web")), "utf-16")
    assert "for h in a web; do scp" in cli("init", "-add", "-server=b=fd00::2").out
    assert config("a")["retry_join"] == ["[fd00::2]"]
    assert config("web")["retry_join"] == ["10.0.0.1", "[fd00::2]"]
    assert config("cloud") == json.loads(own)


@pytest.mark.parametrize(
    ("shell", "line"),
    [
        ("bash", "cd /; . '{}/env.sh'"),
        ("sh", "cd '{}'; . ./env.sh"),
        ("sh", "cd '{}/..'; . ci/env.sh"),
    ],
)
def test_the_folder_of_a_user_works_elsewhere_and_has_no_secret_of_the_cluster(
    cli: RunCommand, shell: str, line: str
) -> None:
    cli("init", *SERVERS)
    assert cli("init", "-add", "-user=ci").status == 0
    assert "users/CI exists" in cli("init", "-add", "-user=CI").err
    given = "".join(contents("users").values())
    admin = {path.name: text.strip() for path, text in contents("admin").items()}
    assert {name for name, text in admin.items() if text in given} == {"consul-agent-ca.pem"}
    assert config("a")["encrypt"] not in given

    folder = shutil.copytree(CLUSTER / "users/ci", Path("a laptop/ci").resolve())
    assert cli("init", "-remove", "-user=ci").status == 0
    assert contents("users") == {}
    assert "has no user ci" in cli("init", "-remove", "-user=ci").err
    script = f"{line.format(folder)}; env"
    only_token = {"PATH": os.environ["PATH"], "REGISTRY_HTTP_TOKEN": "own"}
    output = subprocess.check_output([shell, "-euc", script], env=only_token, text=True)
    assert {each for each in output.splitlines() if each.startswith("REGISTRY_")} == {
        "REGISTRY_HTTP_ADDR=https://10.0.0.1:8501",
        "REGISTRY_HTTP_TOKEN=own",
        f"REGISTRY_CACERT={folder}/ca.pem",
        f"REGISTRY_CLIENT_CERT={folder}/cli-ci.pem",
        f"REGISTRY_CLIENT_KEY={folder}/cli-ci-key.pem",
    }


def test_a_setting_reaches_all_hosts_of_its_kind_also_added_ones(cli: RunCommand) -> None:
    cli("init", *SERVERS, "-client=web")
    for name, level in {"server.json": "debug", "client.json": "warn"}.items():
        edited = json.loads((CLUSTER / name).read_text()) | {"log_level": level}
        (CLUSTER / name).unlink()  # as many editors do
        (CLUSTER / name).write_text(json.dumps(edited))
    assert cli("init", "-add", "-server=d=10.0.0.4", "-client=db").status == 0
    assert {config(host, "server.json")["log_level"] for host in "abcd"} == {"debug"}
    assert {config(host, "client.json")["log_level"] for host in ("web", "db")} == {"warn"}

    (CLUSTER / "server.json").unlink()
    assert "server.json is missing" in cli("init", "-add", "-server=e=10.0.0.5").err
    assert not (CLUSTER / "hosts" / "e").exists()


def test_a_second_datacenter_shares_only_what_it_must(cli: RunCommand) -> None:
    cli("init", *SERVERS, "-dir=first")
    assert cli("init", "-primary=first", "-datacenter=west", "-server=a=10.1.0.1").status == 0
    assert cli("init", "-add", "-server=b=10.1.0.2", "-client=web").status == 0
    first = {path.name: path.read_text() for path in Path("first/admin").iterdir()}
    shared = {path.name for path, text in contents("admin").items() if text == first[path.name]}
    assert shared == {"consul-agent-ca.pem", "consul-agent-ca-key.pem", "management.token"}
    assert first["management.token"].strip() not in "".join(contents("hosts").values())
    assert config("web")["encrypt"] == json.loads(first["cluster.json"])["gossip_key"]
    assert config("web")["acl"]["tokens"].keys() == {"agent", "dns"}
    assert config("b")["retry_join_wan"] == ["10.0.0.1", "10.0.0.2", "[fd00::3]"]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("-primary=first -server=a=10.2.0.1", "needs -datacenter"),
        ("-primary=first -datacenter=dc1 -server=a=10.2.0.1", "another -datacenter"),
        ("-primary=first -datacenter=dc3 -server=x=10.0.0.1", "Two hosts have 10.0.0.1"),
        ("-primary=first -datacenter=dc3", "needs servers"),
        ("-primary=second -datacenter=dc3 -server=a=10.2.0.1", "the directory of dc1"),
        ("-primary=missing -datacenter=dc3 -server=a=10.2.0.1", "is not a directory that"),
        ("-primary=first -add -client=web", "only for a new cluster"),
    ],
)
def test_a_datacenter_that_could_not_join_is_refused(
    cli: RunCommand, line: str, message: str
) -> None:
    cli("init", "-dir=first", "-server=a=10.0.0.1")
    cli("init", "-dir=second", "-primary=first", "-datacenter=dc2", "-server=a=10.1.0.1")
    done = cli("init", *line.split())
    assert (done.status, done.out, done.err.count("\n")) == (1, "", 1)
    assert message in done.err
    assert not CLUSTER.exists()


def test_no_file_changes_while_no_server_answers(cli: RunCommand) -> None:
    cli("init", "-server=a=127.0.0.99")
    before = contents()
    done = cli("init", "-create-tokens", "-wait=0s")
    assert (done.status, done.out) == (1, "")
    assert done.err.startswith('No leader answers: Get "https://127.0.0.99:8501/')
    assert contents() == before


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("here", "the directory is -dir"),
        ("-server=a", "expected NAME=ADDRESS"),
        ("-server=10.0.0.1", "expected NAME=ADDRESS"),
        ("-server=a=example.com", "expected NAME=ADDRESS"),
        ("-server=a=0.0.0.0", "expected NAME=ADDRESS"),
        ("-server=a=fe80::1%eth0", "expected NAME=ADDRESS"),
        ("-server=../a=10.0.0.1", "a name can have"),
        ("-client=web", "needs servers"),
        ("-server=a=10.0.0.1 -client=A", "Two hosts have a"),
        ("-server=a=127.0.0.1 -client=web", "loopback address to all hosts or to none"),
        ("-server=a=127.0.0.1 -client=web=10.0.0.4", "each host is NAME=127.0.0.N"),
        ("-create-tokens", "run registry init first"),
        ("-datacenter=west.1", "-datacenter can have"),
        ("-revive=web", "needs -create-tokens"),
        ("-add", "-add needs"),
        ("-remove", "-remove needs"),
        ("-remove web", "name it with -server, -client or -user"),
        ("-remove -add -client=web", "a command of its own"),
        ("-remove -client=web", "cluster.json is missing"),
        ("-remove -user=..", "a name can have"),
        ("-user=alice", "-user needs -add"),
        ("-force", "-force needs -remove"),
        ("-add -client=web", "cluster.json is missing"),
        ("-add -client=web -datacenter=west", "only for a new cluster"),
        ("-create-tokens -client=web", "takes no hosts"),
    ],
)
def test_a_mistake_gets_one_line_and_writes_nothing(
    cli: RunCommand, line: str, message: str
) -> None:
    done = cli("init", *line.split())
    assert (done.status, done.out, done.err.count("\n")) == (1, "", 1)
    assert message in done.err
    assert not CLUSTER.exists()
