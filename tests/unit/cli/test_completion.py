"""Shell completion: the candidates, and the line in the shell's start file."""

from pathlib import Path

import pytest

from registry.cli.commands import plugins
from registry.testing.command_line import RunCommand

KV_COMMANDS = ["delete", "export", "get", "history", "import", "purge", "put", "rollback"]


@pytest.mark.parametrize(
    ("line", "point", "candidates"),
    [
        pytest.param("registry k", "", ["keygen", "keyring", "kv"], id="first-word"),
        pytest.param("registry kv ", "", KV_COMMANDS, id="group"),
        pytest.param("registry kv ge", "", ["get"], id="in-group"),
        pytest.param(
            "registry operator raft ",
            "",
            ["list-peers", "remove-peer", "transfer-leader"],
            id="inner",
        ),
        pytest.param("registry operator raft transfer-leader -i", "", ["-id"], id="inner-flag"),
        pytest.param(
            "registry operator ",
            "",
            [
                "autopilot",
                "compare",
                "finish-upgrade",
                "migrate",
                "ok-to-stop",
                "raft",
                "take-over",
                "usage",
            ],
            id="group-of-groups",
        ),
        pytest.param("registry kv get -ke", "", ["-keys"], id="flag"),
        pytest.param("registry kv get -keys -sep", "", ["-separator"], id="second-flag"),
        pytest.param("registry kv get ", "", [], id="an-argument-is-anything"),
        pytest.param("registry kv get 'a b", "", [], id="open-quote"),
        pytest.param("registry nope ", "", [], id="unknown"),
        pytest.param("registry kv get", "10", ["keygen", "keyring", "kv"], id="cursor-in-between"),
    ],
)
def test_candidates(
    cli: RunCommand, monkeypatch: pytest.MonkeyPatch, line: str, point: str, candidates: list[str]
) -> None:
    monkeypatch.setenv("COMP_LINE", line)
    if point:
        monkeypatch.setenv("COMP_POINT", point)
    done = cli()
    assert (done.status, done.out.split(), done.err) == (0, candidates, "")


@pytest.mark.parametrize(
    ("line", "candidates"),
    [
        pytest.param("registry k", ["keygen", "keyring", "kites", "kv"], id="first-word"),
        pytest.param("registry kites ", ["fly"], id="second-word"),
        pytest.param("registry kv ", KV_COMMANDS, id="built-in"),
    ],
)
def test_commands_of_plugins(
    cli: RunCommand, monkeypatch: pytest.MonkeyPatch, line: str, candidates: list[str]
) -> None:
    monkeypatch.setattr(plugins, "cli_commands", lambda: {"kites fly": None, "kv fly": None})
    monkeypatch.setenv("COMP_LINE", line)
    assert cli().out.split() == candidates


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


def test_install_and_uninstall(cli: RunCommand, home: Path) -> None:
    bash = home / ".bashrc"
    zsh = home / ".zshrc"
    bash.write_bytes(b"alias l=ls\n# caf\xe9\n")
    zsh.write_bytes(b"")
    installed = cli("-autocomplete-install")
    assert (installed.status, installed.err) == (0, "")
    assert installed.out.count("Installed into") == 2
    first, second, line = bash.read_bytes().splitlines()
    assert (first, second) == (b"alias l=ls", b"# caf\xe9")
    assert line.startswith(b"complete -C ")
    assert line.endswith(b"registry registry")
    assert b"bashcompinit" in zsh.read_bytes()

    again = cli("-autocomplete-install")
    assert (again.status, again.out) == (0, "")
    assert "already installed" in again.err
    assert bash.read_bytes().count(b"complete") == 1

    removed = cli("-autocomplete-uninstall")
    assert (removed.status, removed.out.count("Removed from")) == (0, 2)
    assert bash.read_bytes() == b"alias l=ls\n# caf\xe9\n"
    assert zsh.read_bytes() == b""
    assert cli("-autocomplete-uninstall").out == ""


def test_a_line_with_another_path_is_replaced(cli: RunCommand, home: Path) -> None:
    bash = home / ".bashrc"
    bash.write_text("complete -C /old/registry registry\nalias l=ls\n")
    assert cli("-autocomplete-install").status == 0
    lines = bash.read_text().splitlines()
    assert (len(lines), lines[0]) == (2, "alias l=ls")
    assert "/old/" not in lines[1]


def test_a_home_without_shells(cli: RunCommand, home: Path) -> None:
    done = cli("-autocomplete-install")
    assert (done.status, done.out) == (0, "")
    assert list(home.iterdir()) == []
