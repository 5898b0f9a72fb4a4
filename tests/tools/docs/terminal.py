"""Runs the commands of a document in a shell, as its reader does.

`follow` does all that a page says, from top to bottom, in one shell with a network of its own:

* It types each command of a `console` block. The command must succeed, and it or a background job
  must print the lines below it, in that order. Other lines may come between; … is any text.
  A command continues after a backslash, within single quotes, and through a here-document.
* It saves a block whose paragraph says "Save … as `FILE`". An absolute path needs sudo.
* It leaves out the blocks that others run: see `blocks.py`.

Comments on the lines before a block change how it is typed:

    <!-- status: 2 -->          the exit status of the block's last command
    <!-- repeat: REASON -->     each command that shows output is repeated until it prints that
    <!-- keeps running: REASON -->  the last command does not end, so it becomes a background job
"""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from registry.testing.process import wait_until
from support.platforms.client_packages import need
from tools.docs.blocks import RUNNER_MARKS, Block, blocks
from tools.releases.requirements import REPOSITORY

LIMIT_S = 90.0

#: zsh is interactive, because only then does it treat `#` and `!` as it does for a reader. It has
#: the default options, except that it draws no prompt and keeps its jobs in its process group.
SHELLS = {
    "bash": ["bash"],
    "zsh": ["env", "PS1=", "PS2=", "zsh", "-fis", "--no-monitor", "--no-zle", "--no-promptcr"],
}

#: The pages of the manual whose unmarked blocks are typed, and the test that types them.
FOLLOWED = {
    "concepts.md": "tests/examples/test_local_cluster.py",
    "datacenters.md": "tests/examples/test_datacenters.py",
    "docker-compose.md": "tests/examples/test_compose.py",
    **dict.fromkeys(
        (
            "tutorial.md",
            "services.md",
            "discovery.md",
            "keys.md",
            "templates.md",
            "differences.md",
            "develop.md",
            "config-server.md",
            "rollouts.md",
            "connect.md",
            "environments.md",
            "traffic.md",
            "agentless.md",
            "plugins.md",
            "plugin-recipes.md",
            "access-control.md",
            "encryption.md",
            "operations.md",
        ),
        "tests/examples/test_pages.py",
    ),
}

#: The languages of blocks that are not programs.
DATA = {"", "text", "json", "hcl", "yaml", "toml", "ini", "properties", "xml"}

STEP = re.compile(
    r"^\$ (?P<command>.*<<'?(?P<end>\w+).*\n(?:.*\n)*?(?P=end)$"
    r"""|(?:\\\n|"[^"\n]*"| #.*|'[^']*'|.)*)\n"""
    r"(?P<shown>(?:(?!\$ ).*\n)*)",
    re.M,
)


class Step(NamedTuple):
    """A command of a `console` block, and the lines that the block shows below it."""

    command: str
    shown: list[str]
    status: int = 0
    repeats: bool = False


def section(document: Path, heading: str) -> str:
    """Return the text below a heading of the second level."""
    _, after = document.read_text().split(f"\n## {heading}\n")
    return after.partition("\n## ")[0]


def steps(text: str) -> list[Step]:
    """Return what the reader of a text types. Raises `ValueError` for code that nobody runs."""
    own = [each for each in blocks(text) if not RUNNER_MARKS & each.marks.keys()]
    for each in own:
        if each.language not in DATA and not steps_of(each):
            raise ValueError(f"run this block, save it, or mark who runs it:\n{each.text}")
    return [step for each in own for step in steps_of(each)]


def steps_of(block: Block) -> list[Step]:
    """Return what the reader types for a block: nothing, unless it has commands or is saved."""
    text, marks = block.text, block.marks
    if saved := re.search(r"\b[Ss]ave\b[^`]* as `([^`]+)`", block.paragraph):
        save = f"sudo tee >/dev/null {saved[1]}" if saved[1][0] == "/" else f"cat >{saved[1]}"
        return [Step(f"{save} <<'END_OF_FILE'\n{text}END_OF_FILE", [])]
    if block.language != "console" or not text.startswith("$ "):
        return []
    repeats = "repeat" in marks
    *first, last = (
        Step(each["command"], each["shown"].splitlines(), repeats=repeats and bool(each["shown"]))
        for each in STEP.finditer(text)
    )
    if "keeps running" in marks:
        last = last._replace(command=f"{{ {last.command}\n}} &")
    return [*first, last._replace(status=int(marks.get("status", 0)))]


def shows(output: str, lines: list[str]) -> bool:
    """Return whether the output has these lines in this order. In them, … is any text."""
    patterns = (re.escape(line).replace("…", ".*") for line in lines)
    remaining = iter(output.splitlines())
    return all(any(re.fullmatch(each, line) for line in remaining) for each in patterns)


class Terminal:
    """A shell, and all that it and its background jobs print."""

    def __init__(self, shell: subprocess.Popen[bytes], screen: Path) -> None:
        self._shell = shell
        self._screen = screen
        self._command = ""
        self._start = 0

    def run(self, command: str, shown: list[str], status: int = 0, repeats: bool = False) -> None:
        def has_come_true() -> bool:
            self.type(command)
            self.wait_for(["[status …]"])
            return shows(self._output(), [*shown, f"[status {status}]"])

        if repeats:
            wait_until(has_come_true, lambda: self._missing(shown), seconds=LIMIT_S)
        else:
            self.type(command)
            self.expect(shown, status)

    def type(self, command: str) -> None:
        """Start a command, and do not wait for it."""
        assert self._shell.stdin
        self._command, self._start = command, self._screen.stat().st_size
        typed = f"{{ {command}\n}} </dev/null\nprintf '\\n[status %d]\\n' $?\n"
        self._shell.stdin.write(typed.encode())
        self._shell.stdin.flush()

    def expect(self, shown: list[str], status: int = 0) -> None:
        """Wait until the last command has exited with `status`, and has led to these lines."""
        self.wait_for(["[status …]"])
        assert shows(self._output(), [f"[status {status}]"]), f"{self._command}\n{self._output()}"
        self.wait_for(shown)

    def wait_for(self, lines: list[str]) -> None:
        """Wait until the last command has led to these lines. It may still run."""

        def has_appeared() -> bool:
            assert self._shell.poll() is None, f"the shell has ended: {self._missing(lines)}"
            return shows(self._output(), lines)

        wait_until(has_appeared, lambda: self._missing(lines), seconds=LIMIT_S)

    def _missing(self, lines: list[str]) -> str:
        return f"{lines} after {self._command}:\n{self._output()}"

    def _output(self) -> str:
        return self._screen.read_bytes()[self._start :].decode(errors="replace")


@contextmanager
def terminal(
    directory: Path,
    variables: Mapping[str, str],
    prefix: Sequence[str] = (),
    shell_name: str = "bash",
) -> Iterator[Terminal]:
    """Open a shell in `directory`, with our programs on its path. Its jobs end with it."""
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    (directory / ".curlrc").write_text("no-progress-meter\n")  # as on a real terminal
    screen = directory / "terminal.log"
    with (
        screen.open("ab") as output,
        subprocess.Popen(
            [*prefix, *SHELLS[shell_name]],
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            cwd=directory,
            env={
                **os.environ,
                "PATH": path,
                "VIRTUAL_ENV_DISABLE_PROMPT": "1",
                "no_proxy": "*",
                "CURL_HOME": str(directory),
                **variables,
            },
            start_new_session=True,
        ) as shell,
    ):
        try:
            yield Terminal(shell, screen)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)


def copy_makefile(home: Path) -> None:
    """Copy what make needs. The environment of the tests stands in for its installation."""
    script = "tests/tools/venv.sh"
    (home / script).parent.mkdir(parents=True, exist_ok=True)
    for name in (
        "Makefile",
        "pyproject.toml",
        "constraints.txt",
        ".gitignore",
        ".python-version",
        script,
    ):
        shutil.copy2(REPOSITORY / name, home / name)
    (home / ".venv").mkdir()
    for path in Path(sys.prefix).glob("[!.]*"):
        (home / ".venv" / path.name).symlink_to(path)
    for stamp in (".run", ".test", ".docs", ".test-all"):
        (home / ".venv" / stamp).touch()


def copy_demo(home: Path) -> None:
    """Copy what `make run` needs."""
    copy_makefile(home)
    of_the_tour = shutil.ignore_patterns("cache.json")
    for name in ("config.d", "examples/shop", "examples/local_cluster"):
        shutil.copytree(REPOSITORY / name, home / name, ignore=of_the_tour)


def follow(
    page: Path, home: Path, variables: Mapping[str, str] | None = None, shell_name: str = "bash"
) -> None:
    """Do what a page says, in the directory `home`. All ports on loopback are free there.

    Skips the test on a machine that has no network namespaces for this user.
    """
    for program in ("curl", "dig", "ip", shell_name):
        need(program)
    unshare = [need("unshare"), "--net", *(["--map-root-user"] if os.geteuid() else [])]
    if subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("network namespaces are refused")
    packages = home / ".packages"
    packages.mkdir()
    # As on a real terminal, Python writes whole lines at once, so those of two jobs do not mix.
    (packages / "sitecustomize.py").write_text(
        "import sys\nsys.stdout.reconfigure(line_buffering=True)\n"
    )
    own = {
        "HOME": str(home),
        "PYTHONUNBUFFERED": "",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",  # the reader has none of our other tools
        "PYTEST_PLUGINS": "pytest_asyncio.plugin",
        "PYTEST_DEBUG_TEMPROOT": str(home),  # else it first deletes the files of earlier runs
        # pip installs from folders only, and not into the environment of the tests.
        "PYTHONPATH": str(packages),
        "PIP_TARGET": str(packages),
        "PIP_NO_INDEX": "1",
        "PIP_NO_DEPS": "1",
        "PIP_NO_BUILD_ISOLATION": "0",  # pip reads this one inverted
    }
    with terminal(home, {**own, **(variables or {})}, unshare, shell_name) as reader:
        reader.run("ip link set lo up", [])
        for step in steps(page.read_text()):
            reader.run(*step)
