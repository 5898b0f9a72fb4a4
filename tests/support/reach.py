"""Finds the code that some functions can reach, by reading the source of the package.

It errs on the side of too much: `x.name` reaches each method `name` of each class that the reached
code mentions, also in an annotation.
"""

import ast
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

import registry

_ROOT = Path(registry.__file__).parent.parent


class Name(NamedTuple):
    """A function, class, method or variable at the top of a module."""

    module: str
    name: str


class _Module(NamedTuple):
    definitions: dict[str, ast.stmt]
    imports: dict[str, Name]


@cache
def _path_of(module: str) -> Path | None:
    base = _ROOT.joinpath(*module.split("."))
    return next((it for it in (base / "__init__.py", base.with_suffix(".py")) if it.exists()), None)


@cache
def _read(module: str) -> _Module:
    found = _Module({}, {})
    path = _path_of(module)
    tree = ast.parse(path.read_text() if path else "")
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom):
            source = str(node.module)
            found.imports.update({it.asname or it.name: Name(source, it.name) for it in node.names})
        elif isinstance(node, ast.Import):
            found.imports.update({it.asname or it.name: Name(it.name, "") for it in node.names})
    for node in tree.body:
        found.definitions.update(dict.fromkeys(_names_of(node), node))
        for member in node.body if isinstance(node, ast.ClassDef) else ():
            owner = next(_names_of(node))
            found.definitions.update({f"{owner}.{it}": member for it in _names_of(member)})
    return found


def _names_of(node: ast.stmt) -> Iterator[str]:
    if isinstance(node, (ast.FunctionDef, ast.ClassDef)):
        yield node.name
    elif isinstance(node, (ast.Assign, ast.AnnAssign)):
        targets = node.targets if isinstance(node, ast.Assign) else [node.target]
        yield from (each.id for each in targets if isinstance(each, ast.Name))


def resolve(module: str, node: ast.AST) -> Name | None:
    """Return the definition of `name` or `module.name`, which may be in a library, or None."""
    if isinstance(node, ast.Name):
        return _defined(Name(module, node.id))
    if isinstance(node, ast.Attribute) and (owner := resolve(module, node.value)):
        inner = ".".join(filter(None, owner))
        if _path_of(inner) or not _path_of(owner.module):
            return _defined(Name(inner, node.attr))
    return None


def _defined(name: Name) -> Name | None:
    if not _path_of(name.module) or _path_of(".".join(name)):
        return name
    definitions, imports = _read(name.module)
    if name.name in definitions:
        return name
    return _defined(imports[name.name]) if name.name in imports else None


def reached_from(roots: Iterable[Name], methods: Iterable[str]) -> dict[Name, ast.stmt]:
    """Return the code that is reached from the roots, and from these methods of their classes.

    A class is returned without its body.
    """
    reached: dict[Name, ast.stmt] = {}
    used = set(methods)
    unused: defaultdict[str, list[Name]] = defaultdict(list)
    todo = list(roots)
    while todo:
        name = todo.pop()
        definitions = _read(name.module).definitions
        if name in reached or (code := definitions.get(name.name)) is None:
            continue
        if isinstance(code, ast.ClassDef):
            for each in definitions:
                owner, _, member = each.partition(".")
                if owner == name.name and member:
                    is_used = member in used or member.startswith("__")
                    (todo if is_used else unused[member]).append(Name(name.module, each))
            code = ast.Expr(ast.Tuple(code.bases))
        reached[name] = code
        for node in ast.walk(code):
            todo += filter(None, [resolve(name.module, node)])
            if isinstance(node, ast.Attribute):
                used.add(node.attr)
                todo += unused.pop(node.attr, ())
    return reached
