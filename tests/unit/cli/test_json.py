"""`-format=json` of the commands that list or show something."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from registry.cli.command import FORMAT
from registry.cli.output import print_json
from registry.cli.table import COMMANDS, load, longest_name
from registry.testing.command_line import RunCommand, Stub

#: Command line -> a part of its output, and the value of that part.
PARTS: dict[str, tuple[Callable[[Any], object], object]] = {
    "catalog datacenters": (lambda found: found, ["dc1"]),
    "catalog nodes -service=consul": (lambda found: found[0]["Node"], "cli-node"),
    "catalog nodes -service=none": (lambda found: found, []),
    "catalog services": (lambda found: found["consul"], []),
    "catalog services -node=none": (lambda found: found, {}),
    "config list -kind=service-splitter": (type, list),
    "docs": (lambda found: "operations" in found, True),
    "docs operations": (lambda found: found["Text"][:2], "# "),
    "info": (lambda found: found["raft"]["state"], "Leader"),
    "kv get json/a": (lambda found: found["Value"], "MQ=="),
    "kv get -keys json/": (lambda found: found, ["json/a"]),
    "kv get -recurse json/": (lambda found: [each["Key"] for each in found], ["json/a"]),
    "kv get -recurse json/none": (lambda found: found, []),
    "members -status=alive": (lambda found: "cli-node" in [each["Name"] for each in found], True),
    "members -status=none": (lambda found: found, []),
    "operator autopilot get-config": (lambda found: type(found["MinQuorum"]), int),
    "operator compare": (lambda found: found["Running"], None),
    "operator ok-to-stop cli-node": (lambda found: type(found["OK"]), bool),
    "operator raft list-peers": (lambda found: found[0]["Leader"], True),
    "operator raft list-peers -detailed": (lambda found: found[0]["TrailsLeaderBy"], None),
    "operator usage instances": (list, ["dc1"]),
    "plugins info dns": (lambda found: found["Name"], "dns"),
    "watches": (lambda found: found, []),
    "plugins list -all": (lambda found: "dns" in [each["Name"] for each in found], True),
}


@pytest.mark.parametrize("line", PARTS)
def test_the_output_is_one_document(registry: RunCommand, line: str) -> None:
    assert registry("kv", "put", "json/a", "1").status == 0
    words = line.split()
    at = len(longest_name(words, COMMANDS).split())
    done = registry(*words[:at], "-format=json", *words[at:])
    part, value = PARTS[line]
    assert part(json.loads(done.out)) == value
    assert done.status == registry(*words).status


def test_keys_of_gossip(cli: RunCommand, stub: Stub) -> None:
    stub.answer("GET /v1/operator/keyring", b'[{"Keys": {"k": 3}}]')
    assert json.loads(cli("keyring", "-list", "-format=json").out) == [{"Keys": {"k": 3}}]
    assert "needs -list" in cli("keyring", "-use=k", "-format=json").err


def test_maintenance(cli: RunCommand, stub: Stub) -> None:
    checks = {
        "_service_maintenance:web": {"ServiceID": "web", "Notes": "deploy"},
        "other": {"ServiceID": "web", "Notes": ""},
    }
    stub.answer("GET /v1/agent/self", b'{"Config": {"NodeName": "n"}}')
    stub.answer("GET /v1/agent/checks", json.dumps(checks).encode())
    found = json.loads(cli("maint", "-format=json").out)
    assert found == [{"Node": "n", "ServiceID": "web", "Reason": "deploy"}]
    assert "is for the list" in cli("maint", "-enable", "-format=json").err


def test_control_characters_are_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    print_json("\u00e4\x1b\x9b")
    assert capsys.readouterr().out == '"\u00e4\\u001b\\u009b"\n'


#: Each command gets these in turn: nothing, and names that are missing or exist.
ARGUMENTS = ("", "nosuch", "999", "formats", "formats/a")


@pytest.mark.parametrize("name", [name for name in COMMANDS if FORMAT in load(name).flags])
def test_the_format_never_changes_the_exit_status(registry: RunCommand, name: str) -> None:
    command = load(name)
    registry("kv", "put", "formats/a", "1")
    Path("formats").mkdir()
    takes_argument = not command.usage.endswith("[options]")
    for argument in ARGUMENTS if takes_argument else ARGUMENTS[:1]:
        if argument and name in ("drain", "weight"):
            continue  # -format is only for their lists
        statuses = [
            registry(*name.split(), f"-format={form}", *argument.split()).status
            for form in ("pretty", "json")
        ]
        assert statuses[0] == statuses[1], argument


@pytest.mark.parametrize("form", ["pretty", "json"])
def test_an_erased_value_fails_in_each_format(registry: RunCommand, form: str) -> None:
    key = f"config/erased/{form}"
    registry("kv", "put", key, "secret")
    index = json.loads(registry("kv", "get", "-format=json", key).out)["ModifyIndex"]
    registry("kv", "put", key, "other")
    assert registry("kv", "history", f"-format={form}", f"-at={index}", key).status == 0
    registry("kv", "purge", key)
    assert registry("kv", "history", f"-format={form}", f"-at={index}", key).status == 1
