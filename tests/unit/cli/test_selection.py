"""A command acts on what its words select, and fails if they select nothing."""

import json
import uuid

import pytest

from registry.cli.command import CommandSpec
from registry.cli.main import run
from registry.cli.table import COMMANDS, load
from registry.testing.agent_thread import agent_thread
from registry.values.text.goflags import Flag

KEY = "MDEyMzQ1Njc4OWFiY2RlZg=="
UNKNOWN = str(uuid.UUID(int=7 << 100))


@pytest.fixture(scope="module")
def server():
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": "root", "agent": "root"}}
    with agent_thread(config={"acl": acl, "encrypt": KEY}) as running:
        yield running


@pytest.fixture
def admin(cli, server, monkeypatch):
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", server.client.url)
    monkeypatch.setenv("REGISTRY_HTTP_TOKEN", "root")
    return lambda line: cli(*line.split())


@pytest.mark.parametrize(
    "line",
    [
        f"acl token delete -accessor-id={UNKNOWN}",
        f"acl policy delete -id={UNKNOWN}",
        "acl policy delete -name=none",
        f"acl role delete -id={UNKNOWN}",
        "acl role delete -name=none",
        f"acl binding-rule delete -id={UNKNOWN}",
        "acl auth-method delete -name=none",
        "config delete -kind=service-defaults -name=none",
        "force-leave none",
        f"keyring -remove={KEY.replace('M', 'N')}",
        "kv purge config/none",
        "kv purge config/none/",
        "kv purge unversioned",
        f"operator raft remove-peer -id={UNKNOWN}",
        "release purge 999",
        "release remove none",
        "release unset -m=why none a",
        "services deregister -id=none",
        "undrain none",
        "weight none -reset",
    ],
)
def test_deleting_by_a_name_that_selects_nothing_fails(admin, line):
    done = admin(line)
    assert done.status != 0
    assert done.err
    assert "uccess" not in done.out


def test_a_token_is_not_deleted_by_its_secret(admin):
    token = json.loads(admin("acl token create -node-identity=n:dc1 -format=json").out)
    done = admin(f"acl token delete -accessor-id={token['SecretID']}")
    assert done.status == 1
    assert "no token has this AccessorID" in done.err
    assert token["SecretID"] not in done.err
    assert admin(f"acl token delete -accessor-id={token['AccessorID']}").status == 0


def test_a_wrong_token_is_not_called_an_unknown_name(admin):
    assert "403 (ACL not found)" in admin(f"acl policy delete -token=wrong -id={UNKNOWN}").err


def test_a_folder_without_its_slash_selects_nothing(admin):
    for value in "ab":
        admin(f"kv put config/web/password {value}")
    for line in ("kv purge config/web", "kv rollback config/web 0s"):
        done = admin(line)
        assert done.status == 1
        assert "write config/web/" in done.err
    assert admin("kv purge config/web/").out == "Success! Erased the values of 1 version\n"
    assert admin("kv purge config/web/").status == 0  # a second run finds nothing left to erase


SELECTING = [
    (name, flag)
    for name in COMMANDS
    if not (load(name).is_consuls or load(name).is_read)
    for flag in load(name).all_flags
    if not (flag.lenient or flag.is_switch)
]


@pytest.mark.parametrize(("name", "flag"), SELECTING, ids=lambda it: getattr(it, "name", it))
def test_a_selecting_flag_is_neither_empty_nor_overruled(cli, stub, name, flag):
    done = cli(*name.split(), f"-{flag.name}=", "web", "a=1")
    assert (done.status, f"The value of -{flag.name} is empty" in done.err) == (1, True)
    if not flag.repeat:
        given = f"-{flag.name}={'1s' if flag.metavar == 'duration' else 1}"
        done = cli(*name.split(), given, given, "web", "a=1")
        assert (done.status, "only once" in done.err) == (1, True)
    assert not stub.requests


def test_a_command_is_strict_unless_it_declares_otherwise(capsys):
    flags = (Flag("app"), Flag("m", lenient=True))
    new = CommandSpec("new [options]", lambda call: 0, flags)
    assert run(new, ["-app="]) == 1
    assert run(new, ["-m=", "-token=", "-ca-file="]) == 0
    assert run(new._replace(is_consuls=True), ["-app="]) == 0
    assert run(new._replace(is_read=True), ["-app="]) == 0
    assert run(new._replace(is_read=True, flags=[Flag("app").strict()]), ["-app="]) == 1


def test_init_does_not_take_an_empty_primary_for_none(cli):
    done = cli("init", "-server=s1=10.0.0.1", "-datacenter=dc2", "-primary=")
    assert done.status == 1
    assert "The value of -primary is empty" in done.err


def test_a_reason_and_the_flags_of_consuls_commands_may_be_empty(admin):
    assert admin("kv put -datacenter= -flags=1 -flags=2 config/empty 1").status == 0
    assert admin("release list -app=").status == 0
    assert admin("kv purge -reason= config/empty").status == 0


@pytest.mark.parametrize("prefix", ["CONSUL_", "REGISTRY_"])
def test_the_token_flag_beats_a_token_file_in_the_environment(admin, monkeypatch, tmp_path, prefix):
    (tmp_path / "token").write_text("wrong")
    monkeypatch.setenv(prefix + "HTTP_TOKEN_FILE", str(tmp_path / "token"))
    assert admin("kv put -token=root a 1").status == 0
    assert admin("kv put a 1").status == 1


def test_watch_passes_numbers_on_as_written(admin, cli, tmp_path):
    (tmp_path / "files/shop").mkdir(parents=True)
    (tmp_path / "files/shop/default.yaml").write_text("price: 19.90\nname: <b>")
    assert admin("release apply -m=why files").status == 0
    assert '"price": 19.90' in admin("watch -type=appconfig -app=shop").out
    handled = cli("watch", "-type=appconfig", "-app=shop", "cat; exit 1")
    assert '"price":19.90' in handled.out
    assert "\\u003cb" in handled.out
