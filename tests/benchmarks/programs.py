"""The programs that a run needs: the registry, the peer and the load generator."""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from importlib.metadata import entry_points
from pathlib import Path

from registry.plugins.discovery import GROUP, IGNORE_VARIABLE

#: Names the Consul of the tests and of the benchmark.
CONSUL_VARIABLE = "REGISTRY_TEST_CONSUL"

_INSTALLERS = ("micromamba", "mamba", "conda")
_LOAD_SOURCES = Path(__file__).parent / "load"


class MissingProgram(Exception):
    """A program is missing or does not run. The message says what to do, in one line."""


@dataclass(frozen=True)
class Program:
    """A command with Consul's command line, and the environment that it runs in."""

    command: list[str]
    environment: Mapping[str, str]
    config: dict[str, object] = field(default_factory=dict)  # further settings of its agents
    arguments: tuple[str, ...] = ()  # further flags of its agents

    def version(self) -> str:
        """Return a text such as "Consul v1.7.3" or "registry 0.9.0". Raises MissingProgram."""
        text = _output([*self.command, "version"], "VS must be Consul's command")
        words = text.replace(
            "registry v", "registry-"
        ).split()  # as in the revision of `consul version`
        ours = [word for word in words if word.startswith("registry-")]
        return ours[0].replace("-", " ", 1) if ours else " ".join(words[:2])


class Etcd(Program):
    """The other peer of the rows of keys. It has its own command line."""

    def version(self) -> str:
        text = _output([*self.command, "--version"], "install etcd, or name it with --vs-etcd")
        return text.partition("\n")[0].replace(" Version:", "")


def installed_plugins() -> list[str]:
    return sorted(point.name for point in entry_points(group=GROUP))


def the_registry(plugins: Collection[str]) -> Program:
    """Return the registry of this environment. Of the installed plugins, it loads only these."""
    hidden = ",".join(name for name in installed_plugins() if name not in plugins)
    command = [str(Path(sys.executable).with_name("registry"))]
    return Program(command, {**os.environ, IGNORE_VARIABLE: hidden})


def the_bare_application() -> Program:
    return Program([sys.executable, "-P", str(Path(__file__).with_name("bare.py"))], os.environ)


def find_consul() -> Program | None:
    """Return the program that the environment names, else `consul` on the path, else None."""
    named = os.environ.get(CONSUL_VARIABLE) or "consul"
    if found := shutil.which(named):
        return Program([str(Path(found).absolute())], os.environ)
    if named != "consul":
        raise MissingProgram(f"{CONSUL_VARIABLE} names {named}, which is not a program")
    return None


def the_peer(command: str | None, prefix: Path) -> Program:
    """Return `command`, else what `find_consul` finds, else conda-forge's, installed in `prefix`.

    Raises MissingProgram if there is neither Consul nor an installer.
    """
    if command:
        return Program(shlex.split(command), os.environ)
    return find_consul() or Program([str(_install_consul(prefix))], os.environ)


def _install_consul(prefix: Path) -> Path:
    consul = prefix / "bin" / "consul"
    if consul.exists():
        return consul
    installer = next(filter(None, map(shutil.which, _INSTALLERS)), None)
    if installer is None:
        raise MissingProgram(
            "no Consul to compare with: run `make bench VS=/path/to/consul`, "
            "or put consul, micromamba, mamba or conda on the PATH"
        )
    print(f"installing conda-forge's consul in {prefix}", flush=True)
    options = ["--yes", "--quiet", f"--prefix={prefix}", "--override-channels", "-c", "conda-forge"]
    _output([installer, "create", *options, "consul"], "run `make bench VS=/path/to/consul`")
    return consul


def build_generator(directory: Path) -> Path:
    """Compile the load generator into `directory` and return its file. Raises MissingProgram."""
    file = directory / "load"
    command = ["go", "build", "-C", str(_LOAD_SOURCES), "-buildvcs=false", "-o", str(file)]
    _output(command, "the load generator needs Go 1.27 or newer")
    return file


def _output(command: list[str], remedy: str) -> str:
    try:
        done = subprocess.run(command, capture_output=True, text=True)
    except OSError as error:
        raise MissingProgram(f"{remedy} ({error})") from error
    if done.returncode:
        reason = " ".join(done.stderr.split())[-300:] or f"exit status {done.returncode}"
        raise MissingProgram(f"{remedy} ({shlex.join(command[:2])} failed: {reason})")
    return done.stdout
