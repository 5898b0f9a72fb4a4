"""What we ship uses only the public API, and uses every hook of it."""

import ast
import inspect
import re
import runpy
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from importlib import import_module

import pytest

from registry import builtins
from registry.app.reference.hooks import PUBLIC_MODULES
from registry.cli.commands import new_plugin
from registry.plugins.hook_discovery import HOOK_NAMES
from support.plugins.packages import PLUGINS, REPOSITORY
from tools.docs.manual import DOCS

PUBLIC = {module: import_module(module).__all__ for module in PUBLIC_MODULES}

#: A part of the product, which is tied to its version instead.
MOVE = "plugins/registry-consul-move/registry_consul_move/"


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


def used_names(code: ast.Module) -> Iterator[str]:
    """Yield the full name of each import, and of each attribute of an imported public module."""
    modules = {}
    for node in ast.walk(code):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{'.' * node.level}{node.module}." if isinstance(node, ast.ImportFrom) else ""
            for each in node.names:
                yield (name := prefix + each.name)
                if name in PUBLIC:
                    modules[each.asname or each.name] = name
    for node in ast.walk(code) if modules else ():
        if isinstance(node, ast.Attribute) and (module := modules.get(ast.unparse(node.value))):
            yield f"{module}.{node.attr}"


def private_imports(code: ast.Module) -> Iterator[str]:
    for used in used_names(code):
        module, _, name = used.rpartition(".")
        is_public = used in PUBLIC or name in PUBLIC.get(module, ())
        if used.partition(".")[0] in ("registry", "support") and not is_public:
            yield used


def test_our_plugins_import_only_the_public_api() -> None:
    assert "plugins/registry-git/registry_git/git.py" in shipped()
    sources = (it for it in (*shipped().items(), *to_copy()) if not it[0].startswith(MOVE))
    found = [f"{where}: {name}" for where, code in sources for name in private_imports(code)]
    assert found == [], f"use only the names in the `__all__` of {', '.join(PUBLIC)}"


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("from registry.plugin_api import task_group, UNNAMED", ["plugin_api.UNNAMED"]),
        ("from registry.runtime import tasks", ["runtime.tasks"]),
        ("def late():\n  import registry.state.kv", ["state.kv"]),
        ("from registry.hooks.storage import Store", ["hooks.storage.Store"]),
        ("from registry import errors as e\ne.Rejected, e.NotLeader", ["errors.NotLeader"]),
        ("from registry import hooks\nimport registry.testing, registry_etcd", []),
    ],
)
def test_a_private_import_is_found(code: str, expected: list[str]) -> None:
    assert list(private_imports(ast.parse(code))) == [f"registry.{each}" for each in expected]


def annotations_of(value: object) -> Iterator[object]:
    """Yield the types in a function's signature, or in a class's fields and public methods."""
    if isinstance(value, property):
        yield from annotations_of(value.fget)
    elif inspect.isfunction(value) or inspect.isclass(value):
        yield from inspect.get_annotations(value).values()
        for name, member in vars(value).items():
            if not name.startswith("_"):
                yield from annotations_of(member)


def test_a_public_signature_has_only_public_types() -> None:
    values = [getattr(import_module(module), it) for module in PUBLIC for it in PUBLIC[module]]
    private = set()
    for value in values:
        for word in re.findall(r"\w+", " ".join(map(str, annotations_of(value)))):
            kind = getattr(sys.modules[value.__module__], word, None)
            is_ours = inspect.isclass(kind) and kind.__module__.startswith("registry.")
            if is_ours and kind not in values:
                private.add(f"{value.__name__}: {word}")
    assert sorted(private) == []


def test_the_public_modules_load_neither_the_agent_nor_pytest() -> None:
    code = f"import sys, {', '.join(PUBLIC)}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    heavy = {"pytest", "starlette", "rocksdict", "registry.agent", "registry.runtime.file_tree"}
    assert heavy.intersection(loaded) == set()


def test_the_move_loads_only_with_its_own_version(monkeypatch: pytest.MonkeyPatch) -> None:
    runpy.run_module("registry_consul_move.__init__")
    monkeypatch.setattr("registry.__version__", "0.0.1")
    with pytest.raises(ImportError, match=r"registry 0\.0\.1: install the same version"):
        runpy.run_module("registry_consul_move.__init__")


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
