"""The reference for plugin authors, from the source of the public modules."""

import ast
import re
import textwrap
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import registry
from registry.app.reference.markdown import blocks, code_block, comment_above, link

_Function = ast.FunctionDef | ast.AsyncFunctionDef

#: The modules that a plugin may import from. Each lists its public names in `__all__`.
PUBLIC_MODULES = (
    "registry.hooks",
    "registry.plugin_api",
    "registry.errors",
    "registry.client",
    "registry.testing",
)

#: The hooks by heading: first the stable hooks, then the others by how often they are needed.
_HOOKS = {
    "The four stable hooks": (
        "registry_check_types",
        "registry_watch_handlers",
        "registry_definition_sources",
        "registry_storage_engines",
    ),
    "Settings and background tasks": (
        "registry_settings",
        "registry_start",
        "registry_stop",
        "registry_permissions",
        "registry_settings_changed",
    ),
    "Common additions": (
        "registry_kv_validators",
        "registry_http_routes",
        "registry_change_sinks",
        "registry_leader_tasks",
        "registry_service_sources",
        "registry_service_transforms",
        "registry_cli_commands",
        "registry_self_checks",
        "registry_ui_panels",
    ),
    "Rarer additions": (
        "registry_rollout_judges",
        "registry_login_types",
        "registry_discovery_providers",
        "registry_calls",
        "registry_key_services",
        "registry_front_ends",
        "registry_server_protocols",
        "registry_log_engines",
    ),
}


class _Source:
    """The definitions of a module. It is read and not imported, because it may need pytest."""

    def __init__(self, module: str) -> None:
        path = Path(registry.__file__).parents[1].joinpath(*module.split("."))
        file = path / "__init__.py" if path.is_dir() else path.with_suffix(".py")
        text = file.read_text("utf-8")
        self._lines = text.splitlines()
        tree = ast.parse(text)
        #: The module's docstring without its first paragraph.
        self.about = (ast.get_docstring(tree) or "").partition("\n\n")[2]
        self.exported: list[str] = []
        self._defined: dict[str, ast.stmt] = {}
        for node in tree.body:
            match node:
                case ast.Assign(targets=[ast.Name("__all__")]):
                    self.exported = ast.literal_eval(node.value)
                case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                    self._defined[node.name] = node
                case ast.Assign(targets=[ast.Name(name)]) | ast.AnnAssign(target=ast.Name(name)):
                    self._defined[name] = node
        self._imported = {
            each.name: node.module
            for node in ast.walk(tree)
            if isinstance(node, ast.ImportFrom) and node.module
            for each in node.names
        }

    def describe(self, name: str) -> Iterator[str]:
        """Yield the description of a name that the module defines or imports."""
        if name in self._defined:
            return self.definition(self._defined[name])
        return _source(self._imported[name]).describe(name)

    def _code(self, first: int, last: int | None) -> str:
        return textwrap.dedent("\n".join(self._lines[first - 1 : last]))

    def function(self, node: _Function) -> Iterator[str]:
        """Yield the signature and the docstring."""
        last = node.returns.end_lineno if node.returns else node.lineno
        signature = re.sub(r":( \.\.\.)?$", "", self._code(node.lineno, last))
        decorators = [f"@{ast.unparse(each)}\n" for each in node.decorator_list]
        yield code_block("python", "".join(decorators).replace("hookspec", "hookimpl") + signature)
        yield ast.get_docstring(node) or ""

    def definition(self, node: ast.stmt) -> Iterator[str]:
        """Yield the description of a class with its fields and methods, a function or a value."""
        if isinstance(node, _Function):
            yield from self.function(node)
            return
        if not isinstance(node, ast.ClassDef):
            yield comment_above(self._lines, node.lineno)
            yield code_block("python", self._code(node.lineno, node.end_lineno))
            return
        yield ast.get_docstring(node) or ""
        lines = [self._lines[node.lineno - 1].removesuffix(":")]
        if fields := [each for each in node.body if isinstance(each, ast.AnnAssign | ast.Assign)]:
            first = fields[0].lineno
            while self._lines[first - 2].lstrip().startswith("#"):
                first -= 1
            lines = [f"{lines[0]}:", *self._lines[first - 1 : fields[-1].end_lineno]]
        yield code_block("python", "\n".join(lines))
        for method in node.body:
            if isinstance(method, _Function) and _is_public(method):
                yield from self.function(method)


def _is_public(method: _Function) -> bool:
    if (ast.get_docstring(method) or "").startswith("Private"):
        return False
    return method.name in ("__init__", "__call__") or not method.name.startswith(("_", "test_"))


_source = cache(_Source)


def page() -> str:
    hooks = _source("registry.hooks")
    names = {name for module in PUBLIC_MODULES for name in _source(module).exported}
    parts = [hooks.about]
    for heading, group in _HOOKS.items():
        parts.append(f"## {heading}")
        for name in group:
            parts += _hook(name, names - {"hookimpl", name})
    for module in PUBLIC_MODULES:
        source = _source(module)
        parts += [f"## Names in {module}", "" if source is hooks else source.about]
        for name in sorted(source.exported):
            if not name.startswith("registry_"):
                parts += [f"### `{name}`", *source.describe(name)]
    return blocks(parts)


def _hook(name: str, linked: set[str]) -> list[str]:
    signature, about = _source("registry.hooks").describe(name)
    used = [link(word) for word in re.findall(r"\w+", signature) if word in linked]
    return [f"### `{name}`", signature, about, f"See {', '.join(used)}." if used else ""]
