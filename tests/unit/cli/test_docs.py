"""`registry docs`."""

import pydoc
import subprocess
import sys

import pytest

from registry.cli.manual import DIRECTORY
from registry.testing.command_line import RunCommand


def test_without_a_name_all_documents_are_listed(cli: RunCommand) -> None:
    shown = cli("docs")
    assert (shown.status, shown.err) == (0, "")
    names = [line.split()[0] for line in shown.out.splitlines()]
    assert sorted(names) == sorted(path.stem for path in DIRECTORY.rglob("*.md"))
    assert names.index("tutorial") < names.index("architecture")  # the pages for users come first
    assert all(len(line.split()) > 1 for line in shown.out.splitlines())


@pytest.mark.parametrize("name", ["consensus", "consensus.md"])
def test_a_document_is_printed(cli: RunCommand, name: str) -> None:
    assert cli("docs", name).out == (DIRECTORY / "contributors/consensus.md").read_text()


def test_notes_for_tests_are_left_out(cli: RunCommand) -> None:
    assert "<!--" in (DIRECTORY / "tutorial.md").read_text()
    assert "<!--" not in cli("docs", "tutorial").out


@pytest.mark.parametrize(
    ("names", "error"),
    [
        (["nope"], "There is no document nope; `registry docs` lists them.\n"),
        (["../hooks"], "There is no document ../hooks; `registry docs` lists them.\n"),
        (["gossip", "raft"], "Too many arguments (expected 1, got 2)\n"),
    ],
)
def test_an_unknown_document_is_an_error(cli: RunCommand, names: list[str], error: str) -> None:
    assert cli("docs", *names) == (1, "", error)


def test_a_terminal_gets_a_pager(cli: RunCommand, monkeypatch: pytest.MonkeyPatch) -> None:
    paged: list[str] = []
    monkeypatch.setattr(pydoc, "pager", paged.append)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert cli("docs", "gossip").out == ""
    assert paged == [(DIRECTORY / "contributors/gossip.md").read_text()]


@pytest.mark.slow
def test_the_references_need_no_pytest() -> None:
    """That of the HTTP API uses `registry.testing`, of which other modules import pytest."""
    code = (
        "import sys; sys.modules['pytest'] = None\n"
        "from registry.cli.manual import DIRECTORY, REFERENCES, text_of\n"
        "for name in REFERENCES: text_of(DIRECTORY / name)"
    )
    subprocess.run([sys.executable, "-c", code], check=True)
