"""What we ship uses only the public API, and uses every hook of it."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import cache
from importlib import import_module

import pytest

from registry import builtins
from registry.cli.commands import new_plugin
from registry.plugins.collection import HOOK_NAMES
from support.plugins.packages import PLUGINS, REPOSITORY
from support.plugins.public_api import PublicModule, public_modules
from tools.docs.manual import DOCS

PUBLIC = public_modules()


@cache
def shipped() -> dict[str, ast.Module]:
    """The code of our plugins and examples, by path. The tests of plugins are the project's own."""
    paths = (*PLUGINS.glob("*/registry_*/**/*.py"), *(REPOSITORY / "examples").rglob("*.py"))
    return {str(path.relative_to(REPOSITORY)): ast.parse(path.read_text()) for path in paths}


def to_copy() -> Iterator[tuple[str, ast.Module]]:
    """The code that authors start from: the template with its tests, and that of the guides."""
    for path, text in new_plugin.files("mine", new_plugin.PARTS):
        if path.suffix == ".py":
            yield f"template {path}", ast.parse(text)
    for page in (DOCS / "plugins.md", DOCS / "plugin-recipes.md", REPOSITORY / "README.md"):
        for code in re.findall(r"```python\n(.*?)```", page.read_text(), re.DOTALL):
            yield page.name, ast.parse(code)


def is_public(module: str, name: str | None) -> bool:
    """`name` is None for a whole module, which is public only if all of its names are."""
    return any(
        not (name or "").startswith("_") if each.names is None else name in each.names
        for each in PUBLIC
        if fnmatchcase(module, each.name)
    )


def private_imports(code: ast.Module) -> Iterator[str]:
    for node in ast.walk(code):
        if isinstance(node, ast.Import):
            names = (each.name for each in node.names if not is_public(each.name, None))
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            names = (
                f"{node.module}.{each.name}"
                for each in node.names
                if not is_public(node.module, each.name)
                and not is_public(f"{node.module}.{each.name}", None)
            )
        else:
            continue
        yield from (name for name in names if name.partition(".")[0] in ("registry", "support"))


def test_our_plugins_import_only_the_public_api() -> None:
    assert "plugins/registry-consul-move/registry_consul_move/bridge/methods/kv.py" in shipped()
    sources = (*shipped().items(), *to_copy())
    found = [f"{where}: {name}" for where, code in sources for name in private_imports(code)]
    assert found == [], "use a name of 'The public API' in plugins.md, or publish this one there"


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("from registry.runtime.tasks import task_group, run_on", ["runtime.tasks.run_on"]),
        ("from registry.runtime import tasks", ["runtime.tasks"]),
        ("def late():\n  import registry.state.kv", ["state.kv"]),
        ("from registry.storage import rocks", ["storage.rocks"]),
        ("from registry.hooks import _T", ["hooks._T"]),
        ("from registry import hooks\nimport registry.testing.process, registry_etcd", []),
    ],
)
def test_a_private_import_is_found(code: str, expected: list[str]) -> None:
    assert list(private_imports(ast.parse(code))) == [f"registry.{each}" for each in expected]


@pytest.mark.parametrize("public", PUBLIC, ids=lambda each: each.name)
def test_each_public_name_exists_and_has_a_docstring(public: PublicModule) -> None:
    module = import_module(public.name.removesuffix(".*"))
    assert module.__doc__
    for name in public.names or ():
        value = getattr(module, name)
        if inspect.isfunction(value) or inspect.isclass(value):
            assert value.__doc__, f"{name} needs a docstring"


def test_each_hook_has_a_shipped_user() -> None:
    """A recipe or the template does not count: a hook proves itself by doing a real job."""
    used = {name for feature in builtins.load().values() for name in dir(feature)}
    used |= {
        node.name
        for code in shipped().values()
        for node in code.body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and "hookimpl" in map(ast.unparse, node.decorator_list)
    }
    unused = [hook for hook in HOOK_NAMES if hook not in used]
    assert unused == [], "add a plugin or a tested example that needs the hook, or remove it"
