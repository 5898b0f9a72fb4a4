"""The reference for plugin authors, from the source of the hooks and of the in-process API."""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator
from importlib import import_module
from types import ModuleType

from registry import hooks, plugin_api
from registry.app.reference.writing import blocks, code_block, comment_above, link

_Function = ast.FunctionDef | ast.AsyncFunctionDef

#: The types that the hooks and the API import from other modules, by module. The reference
#: describes these types too.
_BORROWED = {
    "registry.storage.store": "Store Reader Snapshot Batch Staged prefix_stop",
    "registry.storage.format": "check_format",
    "registry.config.definitions": "CheckDefinition WatchDefinition",
    "registry.values.findings": "Finding Severity",
    "registry.acl.permissions": "Permissions",
    "registry.acl.filtering": "Filtered",
    "registry.acl.rules": "AclRule",
    "registry.errors": (
        "RegistryError ConfigError StorageError Locked DiskFull Rejected NotFound PermissionDenied "
        "Unavailable OutcomeUnknown Overloaded TransactionFailed PluginError RemoteProtocolError"
    ),
    "registry.values.catalog": (
        "Node Service ServiceAddress ServicePort Weights Locality Check InstanceHealth"
    ),
    "registry.values.leases": "Lease",
    "registry.values.session": "Session",
    "registry.values.steering": "Drain Target",
}


class _Source:
    """The public definitions of a module."""

    def __init__(self, *modules: ModuleType) -> None:
        text = "\n".join(map(inspect.getsource, modules))
        self._lines = text.splitlines()
        tree = ast.parse(text)
        #: The module's docstring without its title.
        self.about = (ast.get_docstring(tree) or "").partition("\n\n")[2]
        self.hooks = [
            node
            for node in tree.body
            if isinstance(node, _Function) and "hookspec" in map(ast.unparse, node.decorator_list)
        ]
        #: Classes, and the values that have a `#:` comment.
        self.types: dict[str, ast.stmt] = {}
        self.functions = {node.name: node for node in tree.body if isinstance(node, _Function)}
        for node in tree.body:
            match node:
                case ast.ClassDef(name=name) if not name.startswith("_"):
                    self.types[name] = node
                case ast.Assign(targets=[ast.Name(name)]) | ast.AnnAssign(target=ast.Name(name)):
                    if comment_above(self._lines, node.lineno):
                        self.types[name] = node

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
        if fields := [each for each in node.body if isinstance(each, ast.AnnAssign)]:
            first = fields[0].lineno
            while self._lines[first - 2].lstrip().startswith("#"):
                first -= 1
            lines = [f"{lines[0]}:", *self._lines[first - 1 : fields[-1].end_lineno]]
        yield code_block("python", "\n".join(lines))
        for method in node.body:
            if isinstance(method, _Function) and not method.name.startswith("_"):
                yield from self.function(method)


def page() -> str:
    subjects = "storage checks definitions watches lifecycle interfaces cluster markers"
    specs = _Source(hooks, *(getattr(hooks, name) for name in subjects.split()))
    api = _Source(plugin_api)
    names = specs.types.keys() | api.types.keys()
    parts = [specs.about, "## The hooks"]
    for hook in specs.hooks:
        signature, about = specs.function(hook)
        used = [link(name) for name in re.findall(r"\w+", signature) if name in names]
        parts += [f"### `{hook.name}`", signature, about, f"See {', '.join(used)}." if used else ""]
    for source, heading in (
        (specs, "## Their types"),
        (api, f"## The in-process API\n\n{api.about}"),
    ):
        parts.append(heading)
        for name, node in sorted(source.types.items()):
            parts += [f"### `{name}`", *source.definition(node)]
    return blocks([*parts, *_borrowed()])


def _borrowed() -> Iterator[str]:
    yield "## Types from other modules"
    yield "[The public API](plugins.md#the-public-api) lists the modules to import them from."
    for module, names in _BORROWED.items():
        source = _Source(import_module(module))
        for name in names.split():
            yield f"### `{name}`"
            yield from source.definition(source.types.get(name) or source.functions[name])
