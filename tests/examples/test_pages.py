"""The commands and programs of the README, the tutorial and the guides do what they show."""

import re
import shutil
from pathlib import Path

import pytest

from support.platforms.client_packages import need
from tools.docs.blocks import blocks
from tools.docs.manual import DOCS
from tools.docs.terminal import FOLLOWED, SHELLS, Step, copy_demo, follow, steps
from tools.releases.requirements import REPOSITORY

README = REPOSITORY / "README.md"
PAGES = [page for page, test in FOLLOWED.items() if REPOSITORY / test == Path(__file__)]
PAGES.remove("tutorial.md")  # these two have tests of their own
PAGES.remove("develop.md")

#: The commands that the README names outside its blocks, with what it says of them.
IN_SENTENCES = """
```console
$ make docs-serve &
Serving HTTP on …
$ curl -fo /dev/null http://127.0.0.1:8000/index.html
$ registry agent -dev -plugin-dir=my-plugins \
-hcl='check { name = "disk", interval = "1s", min_free_gb = 1 }' &
==> Consul agent running!
```

<!-- repeat: the check runs -->
```console
$ curl localhost:8500/v1/agent/checks
… GB free…
```
"""


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES)
def test_a_reader_can_follow(page: str, tmp_path: Path) -> None:
    follow(DOCS / page, tmp_path)


@pytest.mark.slow
def test_a_reader_can_develop_with_each_framework(tmp_path: Path) -> None:
    pytest.importorskip("django", reason="the extra `test-all` is not installed")
    for program in "git", "node":
        need(program)
    (tmp_path / ".gitconfig").write_text("[user]\nname = Reader\nemail = reader@example.com\n")
    follow(DOCS / "develop.md", tmp_path)


@pytest.mark.essential
@pytest.mark.slow
def test_a_reader_can_follow_the_tutorial_and_causes_each_warning(tmp_path: Path) -> None:
    (tmp_path / "examples").symlink_to(REPOSITORY / "examples")  # the reader begins in a clone
    follow(DOCS / "tutorial.md", tmp_path)
    log = (tmp_path / "tutorial/agent.log").read_text()
    log = re.sub(r".*checks are late.*", "", log)  # other tests may overload this machine
    assert set(re.findall(r"\[(?:TRACE|DEBUG|WARN|ERROR)\] +(.*?)(?: output=| from=|\n)", log)) == {
        "agent: Check is now critical: check=service:web",  # the reader stops the file server
    }


@pytest.mark.slow
@pytest.mark.parametrize("shell", SHELLS)
def test_a_reader_can_follow_the_readme(shell: str, tmp_path: Path) -> None:
    copy_demo(tmp_path)
    follow(README, tmp_path, {"MAKEFLAGS": ""}, shell)
    screen = (tmp_path / "terminal.log").read_text()
    suggested = re.findall(r"(?m)^     ((?:\.|echo|registry) .*)", screen)
    typed = [step.command for step in steps(README.read_text())]
    assert len(suggested) == 6
    assert suggested == list(dict.fromkeys(each for each in typed if each in suggested))


@pytest.mark.slow
def test_the_commands_in_the_sentences_of_the_readme_work(tmp_path: Path) -> None:
    pytest.importorskip("zensical", reason="the extra `docs` is not installed")
    copy_demo(tmp_path)
    shutil.rmtree(tmp_path / "tests")  # it lacks the tools that build the manual
    (tmp_path / "tests").symlink_to(REPOSITORY / "tests")
    (plugin,) = re.findall(r"(?ms)^```python\n(.*?)^```", README.read_text())
    (tmp_path / "my-plugins").mkdir()
    (tmp_path / "my-plugins/disk.py").write_text(plugin)
    (page := tmp_path / "page.md").write_text(IN_SENTENCES)
    follow(page, tmp_path, {"MAKEFLAGS": ""})


def test_each_command_of_the_readme_is_typed() -> None:
    text = README.read_text()
    typed = "\n".join(step.command for step in steps(text + IN_SENTENCES))
    own = (each for each in blocks(text) if "run by" not in each.marks)  # test_compose.py
    named = re.findall(r"(?m)^\$ (.*)", "".join(each.text for each in own))
    named += re.findall(r"`((?:make|registry|pip|curl) [^`]*)`", text)
    assert [each for each in named if each not in typed] == ["make test"]  # which runs this test


def test_the_first_application_has_fewer_than_ten_lines() -> None:
    program, _plugin = re.findall(r"(?ms)^```python\n(.*?)^```", (DOCS / "tutorial.md").read_text())
    assert len(program.splitlines()) < 10


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("```console\n$ a \\\n  b\nc\n$ d\n```", [Step("a \\\n  b", ["c"]), Step("d", [])]),
        ("```console\n$ a <<'E'\n$ b\nE\nc\n```", [Step("a <<'E'\n$ b\nE", ["c"])]),
        ("```console\n$ a '\nb'  # c's\nd's\n```", [Step("a '\nb'  # c's", ["d's"])]),
        ("1. Type:\n\n   ```console\n   $ a\n   b\n   ```", [Step("a", ["b"])]),
        ("<!-- status: 2 -->\n```console\n$ a\n$ b\n```", [Step("a", []), Step("b", [], 2)]),
        (
            "<!-- repeat: it starts -->\n```console\n$ a &\n$ b\nc\n```",
            [Step("a &", []), Step("b", ["c"], repeats=True)],
        ),
        ("<!-- not run: needs Docker -->\n```console\n$ a\n```", []),
        ("```json\n{}\n```", []),
        (
            "Save this\nas `a.py`:\n\n```python\nb\n```",
            [Step("cat >a.py <<'END_OF_FILE'\nb\nEND_OF_FILE", [])],
        ),
    ],
    ids=[
        "backslash",
        "here-document",
        "quotes",
        "list",
        "status",
        "repeat",
        "not run",
        "data",
        "file",
    ],
)
def test_what_the_reader_types(text: str, expected: list[Step]) -> None:
    assert steps(text) == expected


@pytest.mark.parametrize(
    "text",
    [
        "```python\na\n```",
        "```console\na\n```",
        "<!-- not run -->\n```console\n$ a\n```",
        "<!-- skip: slow -->\n```console\n$ a\n```",
    ],
    ids=["program", "no prompt", "no reason", "unknown mark"],
)
def test_no_block_is_left_out_silently(text: str) -> None:
    with pytest.raises(ValueError, match="mark"):
        steps(text)


@pytest.mark.slow
def test_a_command_that_fails_is_noticed(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("```console\n$ ls missing\n```")
    with pytest.raises(AssertionError, match="ls missing"):
        follow(page, tmp_path)


@pytest.mark.slow
def test_zsh_takes_a_comment_for_arguments_as_it_does_for_a_reader(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("```console\n$ echo a # b\na # b\n```")
    follow(page, tmp_path, shell_name="zsh")
