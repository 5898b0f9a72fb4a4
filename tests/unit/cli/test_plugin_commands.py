"""A plugin's command has the usual connection flags, and a name that can be called."""

import argparse
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from registry.cli.command import CLIENT_FLAGS
from registry.cli.commands import plugins
from registry.client import Client
from registry.hooks import CliCommand
from registry.testing.command_line import RunCommand, Stub


def install(
    monkeypatch: pytest.MonkeyPatch, configure: Callable[[argparse.ArgumentParser], object]
) -> list[argparse.Namespace]:
    """Add the command `shelf`, which sends one request. The result gets its parsed arguments."""
    calls = []

    def run(arguments: argparse.Namespace) -> int:
        calls.append(arguments)
        Client().get("/v1/shelf")
        return 0

    command = CliCommand(name="shelf", help="", configure=configure, run=run)
    monkeypatch.setattr(plugins, "cli_commands", lambda: {"shelf": command})
    return calls


def with_subcommand(parser: argparse.ArgumentParser) -> None:
    parser.add_subparsers().add_parser("count")


@pytest.mark.parametrize(
    "words",
    [
        "-http-addr={} -token=t",
        "--http-addr {} --token t",
        "count -http-addr={} -token=t",
        "-http-addr={} count -token=t",
    ],
)
def test_a_plain_client_uses_the_connection_flags(
    cli: RunCommand, monkeypatch: pytest.MonkeyPatch, words: str
) -> None:
    calls = install(monkeypatch, with_subcommand)
    monkeypatch.setenv("REGISTRY_HTTP_TOKEN", "of the shell")
    with Stub() as stub:
        stub.answer("GET /v1/shelf", {})
        assert cli("shelf", *words.format(stub.address).split()).status == 0
    assert [each.headers["x-consul-token"] for each in stub.requests] == ["t"]
    assert (calls, os.environ["REGISTRY_HTTP_TOKEN"]) == ([argparse.Namespace()], "of the shell")


def test_a_flag_of_the_plugin_stays_its_own(
    cli: RunCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = install(monkeypatch, lambda parser: parser.add_argument("--token"))
    with Stub() as stub:
        stub.answer("GET /v1/shelf", {})
        assert cli("shelf", f"-http-addr={stub.address}", "-token=of-a-chat").status == 0
    assert calls == [argparse.Namespace(token="of-a-chat")]
    assert "of-a-chat" not in str(stub.requests[0].headers)


@pytest.mark.parametrize("word", ["-htp-addr=a:1", "-host"])
def test_only_a_help_flag_prints_the_help(
    cli: RunCommand, monkeypatch: pytest.MonkeyPatch, word: str
) -> None:
    calls = install(monkeypatch, with_subcommand)
    refused = cli("shelf", word)
    assert (refused.status, refused.out, calls) == (1, "", [])
    assert word.partition("=")[0] in refused.err
    shown = cli("shelf", "-help")
    assert shown.status == 0
    assert [each.name for each in CLIENT_FLAGS if f" -{each.name}" not in shown.out] == []


@pytest.mark.parametrize(
    ("name", "status"), [("expire keys", 0), ("kv expire", 1), ("members", 1), ("-x", 1)]
)
def test_plugins_check_refuses_a_command_that_cannot_be_called(
    cli: RunCommand, tmp_path: Path, name: str, status: int
) -> None:
    (tmp_path / "expiry.py").write_text(
        "from registry.hooks import CliCommand, hookimpl\n"
        "@hookimpl\n"
        "def registry_cli_commands():\n"
        f"    return [CliCommand(name={name!r}, help='', configure=id, run=id)]\n"
    )
    done = cli("plugins", "check", str(tmp_path))
    assert (done.status, f'the command "{name}"' in done.out) == (status, bool(status))
