"""`plugins new`: creates a working plugin package as a starting point."""

import json
import re
import shlex
import sys
import sysconfig
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from string import Template
from typing import NamedTuple

import msgspec

import registry
from registry.cli.command import CommandError, Invocation, command
from registry.cli.table import COMMANDS
from registry.plugins.hook_discovery import HOOK_NAMES
from registry.values.text.goflags import Flag

TEMPLATES = Path(__file__).parents[1] / "plugin_template"

_NAME = re.compile(r"[a-z][a-z0-9]*(-[a-z0-9]+)*")

#: Names of the registry's own storage engines.
TAKEN = ("memory", "rocksdict")


class PluginPart(NamedTuple):
    """An example for `plugins new -with=...`: the hook that it implements, and its README text."""

    hook: str
    readme: str


PARTS = {
    "check": PluginPart(
        "registry_check_types",
        "A check for free disk space. A definition selects it with\n"
        '`"${key}_disk": {"path": "/", "free_mb_min": 100}`. Define it in a file of the agent:\n'
        "over HTTP it counts as a script, unless `check.py` declares `allows_any_caller`.",
    ),
    "watch": PluginPart(
        "registry_watch_handlers",
        "A watch handler, which keeps the latest result of a watch in a file. A watch selects it\n"
        'with `"${key}_file": {"path": "/run/web.json"}`.',
    ),
    "storage": PluginPart(
        "registry_storage_engines",
        'An engine for `"storage_engine": "$name"`, which keeps everything in memory and in a log.',
    ),
    "route": PluginPart(
        "registry_http_routes",
        "An endpoint, `GET /v1/$name/greeting/NAME`, which uses the greeting from the settings.",
    ),
    "sink": PluginPart(
        "registry_change_sinks",
        "A change sink, which writes every change of the KV store to `changes.jsonl`, in the\n"
        "plugin's data directory on the leader.",
    ),
    "command": PluginPart(
        "registry_cli_commands", "A command, `registry $name`, which counts services."
    ),
}

#: The hooks that the generated `settings.py` implements.
_LIFE = ("registry_settings", "registry_start")


@command(
    "plugins new [options] NAME",
    Flag(
        "with",
        f"What the package contributes, comma-separated: {', '.join(PARTS)}. Default: check",
        default="check",
        metavar="parts",
    ),
    Flag("dir", "Directory to write the package into; default: this one.", default="."),
    http="",
    flags_anywhere=True,
)
def new(call: Invocation) -> None:
    """Creates a package registry-NAME: a working plugin with settings and tests, as a starting
    point. An existing directory is not changed.
    """
    name = call.only_argument("NAME").removeprefix("registry-")
    parts = list(dict.fromkeys(part.strip() for part in call["with"].split(",") if part.strip()))
    _validate(name, parts)
    root = Path(call["dir"]) / f"registry-{name}"
    try:
        root.mkdir(parents=True)
    except FileExistsError:
        raise CommandError(f"Error! {root} already exists; nothing was written") from None
    for path, text in files(name, parts):
        target = root / path
        target.parent.mkdir(exist_ok=True)
        target.write_text(text, encoding="utf-8")
    print(f"Created {root}. To try it:\n")
    for step in _first_steps(root):
        print(f"    {step}")


def _first_steps(root: Path) -> Iterator[str]:
    """Yield the shell commands that test a new package in a virtual environment of its own.

    The tests need the registry, which is on no package index. So the environment gets this
    installation's Python, and a `.pth` file that adds its packages.
    """
    # The two directories differ if the registry runs from a clone.
    directories = {str(Path(package.__path__[0]).parent): None for package in (msgspec, registry)}
    calls = [f"site.addsitedir({json.dumps(path, ensure_ascii=False)})" for path in directories]
    code = "; ".join(["import site", *calls])
    packages = sysconfig.get_path("purelib", "venv", {"base": ".venv"})
    yield f"cd {shlex.quote(str(root))}"
    yield f"{shlex.quote(sys.executable)} -m venv .venv"
    yield f"echo {shlex.quote(code)} > {packages}/registry.pth"
    yield ".venv/bin/pip install -e '.[test]'"
    yield ".venv/bin/python -m pytest"
    yield ".venv/bin/python -m registry plugins check ."


def _validate(name: str, parts: Iterable[str]) -> None:
    from registry.app.plugins import builtin_names  # imported here: it loads the agent

    if not _NAME.fullmatch(name):
        raise CommandError(
            f"Error! {name!r} cannot be the name of a package: lower-case letters, digits and "
            "single dashes, as in disk-check"
        )
    if name in {*TAKEN, *builtin_names(), *(command.split()[0] for command in COMMANDS)}:
        raise CommandError(f"Error! {name!r} is used by the registry itself; choose another name")
    for part in parts:
        if part not in PARTS:
            raise CommandError(f"Error! There is no part {part!r}; available: {', '.join(PARTS)}")


def files(name: str, parts: Iterable[str]) -> Iterator[tuple[Path, str]]:
    """Each file of the package: its path and its text."""
    key = name.replace("-", "_")
    module = f"registry_{key}"
    modules = sorted({"settings", *parts})
    hooks = {part: (PARTS[part].hook,) for part in parts} | {"settings": _LIFE}
    implemented = [hook for hook in HOOK_NAMES if any(hook in each for each in hooks.values())]
    words = {
        "name": name,
        "key": key,
        "module": module,
        "distribution": f"registry-{name}",
        "hooks": _lines(implemented, 8),
    }
    words["sections"] = "".join(
        f"\n{Template(PARTS[part].readme).substitute(words)}\n" for part in parts
    )

    def written(template: str) -> str:
        return Template((TEMPLATES / f"{template}.tmpl").read_text("utf-8")).substitute(words)

    yield Path("pyproject.toml"), written("pyproject.toml")
    yield Path("README.md"), written("README.md")
    yield Path("conftest.py"), written("conftest.py")
    yield Path(module, "__init__.py"), _package(name, modules, hooks, implemented)
    for each in modules:
        yield Path(module, f"{each}.py"), written(f"{each}.py")
        yield Path("tests", f"test_{each}.py"), written(f"test_{each}.py")


def _package(
    name: str, modules: list[str], hooks: Mapping[str, tuple[str, ...]], implemented: list[str]
) -> str:
    """The text of the package's `__init__.py`. Its imports are the hooks of the plugin."""
    imports = "".join(f"from .{each} import {', '.join(hooks[each])}\n" for each in modules)
    return (
        f'"""A plugin for the registry: {name}."""\n\n'
        f'{imports}\n__version__ = "0.1.0"\n\n'
        f"__all__ = [{_lines(sorted(implemented), 4)}]\n"
    )


def _lines(words: Iterable[str], indent: int) -> str:
    inner = "".join(f'\n{" " * indent}"{word}",' for word in words)
    return f"{inner}\n{' ' * (indent - 4)}"
