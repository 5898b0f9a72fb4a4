"""Hosts with systemd in a network of their own, and the operator's machine beside them."""

import os
import shlex
import subprocess
import uuid
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cached_property
from pathlib import Path

import pytest

from registry.testing.process import wait_until
from support.platforms.client_packages import need
from tools.docs.blocks import Block
from tools.docs.terminal import LIMIT_S, Terminal, steps_of, terminal

SCRIPT = Path(__file__).with_name("lab.sh")
#: The base system and the layers of packages, which take minutes to make. Only root can write here.
CACHE = Path("/var/cache/registry-test-hosts")


class Machine:
    """A host or the operator's machine: `run` is for the test, and `follow` is for the reader."""

    def __init__(self, lab: Lab, name: str, enter: Sequence[str], login: Sequence[str]) -> None:
        self.name = name
        self._lab = lab
        self._enter = enter
        self._login = login
        self._session = ExitStack()

    def attempt(self, script: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        """Run a script of bash as root. It ends at the first command that fails."""
        command = [*self._enter, "bash", "-ec", script]
        return subprocess.run(command, input=stdin, capture_output=True, check=False)

    def run(self, script: str, stdin: bytes = b"") -> str:
        """Run a script as root, and return its output, stripped. The script must succeed."""
        done = self.attempt(script, stdin)
        output = done.stdout.decode(errors="replace")
        assert done.returncode == 0, f"{self.name}: {script}\n{output}{done.stderr.decode()}"
        return output.strip()

    def wait_for(self, script: str, text: str = "", seconds: float = LIMIT_S) -> str:
        """Repeat a script until it succeeds and prints `text`. Returns that output, stripped."""
        tries = []

        def has_come_true() -> bool:
            tries.append(self.attempt(script))
            return tries[-1].returncode == 0 and text.encode() in tries[-1].stdout

        def last_try() -> str:
            output = (tries[-1].stdout + tries[-1].stderr).decode(errors="replace")
            return f"{text!r} on {self.name} from {script}:\n{output}"

        wait_until(has_come_true, last_try, seconds=seconds)
        return tries[-1].stdout.decode(errors="replace").strip()

    def write(self, path: str, text: str, mode: str = "644", owner: str = "root") -> None:
        """Save a file, and make its folders."""
        options = f"-D -m {mode} -o {owner}"
        self.run(f"install {options} /dev/fd/0 {shlex.quote(path)}", text.encode())

    @cached_property
    def terminal(self) -> Terminal:
        """The reader's shell, which keeps its variables. On a host, it is that of a sudo user.

        `terminals/NAME/terminal.log` in the lab's directory has its screen.
        """
        directory = self._lab.directory / "terminals" / self.name
        directory.mkdir(parents=True, exist_ok=True)
        return self._session.enter_context(terminal(directory, {}, [*self._enter, *self._login]))

    def log_out(self) -> None:
        """End the reader's shell. The next use of `terminal` opens a new one."""
        self._session.close()
        vars(self).pop("terminal", None)

    def follow(self, block: Block) -> None:
        """Type a block's commands, or save its file, as the reader does. Checks what it shows."""
        steps = steps_of(block)
        assert steps, f"the page does not say what to do with this block:\n{block.text}"
        for step in steps:
            self.terminal.run(*step)


class Host(Machine):
    """A Debian host without Python. Its users are root, and `ops`, who has sudo."""

    def __init__(self, lab: Lab, name: str, address: str) -> None:
        super().__init__(lab, name, lab.command("run", name), ("runuser", "-l", "ops", "-c"))
        self.address = address

    def reboot(self) -> None:
        """Return when the host has booted again."""
        self.log_out()  # a shutdown suspends nsenter, and would then wait for it forever
        self._lab.call("reboot", self.name)

    def journal(self, unit: str = "registry") -> str:
        """Return what a unit has logged since the last boot."""
        return self.run(f"journalctl --boot --no-pager --output=cat --unit={unit}")


class Lab:
    """A set of hosts. `desk` is the operator's machine, whose commands run in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.hosts: dict[str, Host] = {}
        self._name = uuid.uuid4().hex[:8]
        path = f"PATH={directory}/bin:/usr/local/bin:/usr/sbin:/usr/bin"
        home = ("env", f"--chdir={directory}", f"HOME={directory}", path)
        self.desk = Machine(self, "desk", self.command("desk", *home), ())

    def command(self, *words: str, packages: Sequence[str] = ()) -> list[str]:
        """Return the command line that calls `lab.sh` for this lab."""
        variables = (f"CACHE={CACHE}", f"LAB={self._name}", f"PACKAGES={' '.join(packages)}")
        return ["env", *variables, "bash", str(SCRIPT), *words]

    def call(self, *words: str, packages: Sequence[str] = ()) -> None:
        command = self.command(*words, packages=packages)
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr

    def boot(self, name: str, packages: Sequence[str] = ()) -> Host:
        """Make a host with these Debian packages, at the next address from 10.0.0.1."""
        self.call("up", name, packages=packages)
        self.hosts[name] = Host(self, name, f"10.0.0.{len(self.hosts) + 1}")
        return self.hosts[name]


def skip_unless_possible() -> None:
    """Skip the test if this machine cannot boot hosts."""
    if os.geteuid():
        pytest.skip("hosts with systemd need root")
    for program in ("debootstrap", "ssh", "ip"):
        need(program)
    command = ["env", f"CACHE={CACHE}", "LAB=none", "bash", str(SCRIPT), "possible"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"hosts with systemd are refused: {done.stderr.strip()}")


@contextmanager
def open_lab(directory: Path) -> Iterator[Lab]:
    """Yield a lab without hosts. At the end, its processes end and its disks are deleted."""
    lab = Lab(directory)
    # This process ends the lab when its input closes, and so also if the tests are killed.
    down = ["sh", "-c", 'read -r _; exec "$@"', "-", *lab.command("down")]
    with subprocess.Popen(down, stdin=subprocess.PIPE, start_new_session=True) as guard:
        try:
            yield lab
        finally:
            for machine in (lab.desk, *lab.hosts.values()):
                machine.log_out()
    assert guard.returncode == 0, "the lab's processes have not ended"
