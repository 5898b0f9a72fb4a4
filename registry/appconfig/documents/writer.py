"""Writes a configuration in a format, or as flat names.

db.pool = 5    {"db": {"pool": 5}}    db.pool=5    db/pool    DB_POOL=5
"""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec

from registry.api_objects.variables import LEFT_OUT, OfferedVariables, VariableObject
from registry.appconfig.documents.configuration import Configuration
from registry.appconfig.documents.json_format import write_json
from registry.appconfig.documents.layers import Node, leaves_in
from registry.appconfig.documents.line_formats import VARIABLE, write_env, write_properties
from registry.appconfig.documents.names import below, name_of, scalars_of
from registry.appconfig.documents.parser import Document
from registry.appconfig.documents.references import expand, texts_by_name
from registry.appconfig.documents.sources import Style
from registry.appconfig.documents.toml_format import write_toml
from registry.appconfig.documents.values import (
    BYTES_MAX,
    Dialect,
    Unwritable,
    bare,
    secrets_in,
    text_of,
)
from registry.appconfig.documents.yaml_format import write_yaml

__all__ = [
    "Unwritable",
    "bounded",
    "environment",
    "keys",
    "offered_variables",
    "properties",
    "property_source",
    "property_sources",
    "write",
]

_TREE_WRITERS: Final = {"json": write_json, "yaml": write_yaml, "toml": write_toml}
_STABLE: Final = re.compile(
    r"true|false|0|-?[1-9]\d{0,14}|-?(0|[1-9]\d{0,5})\.(0|\d{0,2}[1-9])", re.A
)
#: The variables by which a shell and its programs find programs, libraries and their own files.
_OF_SHELL: Final = frozenset(
    ("PATH", "CDPATH", "HOME", "PWD", "SHELL", "LD_LIBRARY_PATH", "DYLD_LIBRARY_PATH", "PYTHONPATH")
)
_NOT_IN_VARIABLE: Final = re.compile(r"[^A-Za-z0-9_]|^(?=[0-9]|$)")


def write(configuration: Configuration, style: Style) -> bytes:
    """Write a configuration in the given style. Properties and env files have only one style.

    Raises `Unwritable`, as all functions of this module do.
    """
    if style.expands:
        texts = _referable(configuration)
        for node in configuration.nodes:
            expand(node, texts)
    if style.format == "properties":
        data = write_properties(properties(configuration))
    elif style.format == "env":
        data = _for_shell(configuration, style)
    else:
        data = _TREE_WRITERS[style.format](_shaped(configuration, style))
    return bounded(data, style)


def _referable(configuration: Configuration) -> dict[str, str]:
    """Return what a reference can name. It has the full name, also inside a subtree."""
    return texts_by_name(configuration.layers.nodes if configuration.root else configuration.nodes)


def _for_shell(configuration: Configuration, style: Style) -> bytes:
    """Write the format `env`. Its last line names the variables that are left out, if any.

    A setting such as `path` must not replace the shell's `PATH`. An env file that sets such a
    variable by its own name does mean it.
    """
    variables = environment(configuration, skips_nulls=style.skips_nulls, separator=style.separator)
    named = {node.name for node in configuration.nodes if node.is_variable}
    reserved = (variables.keys() & _OF_SHELL) - named
    invalid = {name for name in variables if not VARIABLE.fullmatch(name)}
    left_out = reserved | invalid
    data = write_env({name: text for name, text in variables.items() if name not in left_out})
    reasons = [
        f"{', '.join(sorted(names))}, because {reason}"
        for names, reason in (
            (reserved, "the shell needs its own"),
            ([*map(ascii, invalid)], "a shell cannot set such a name"),
        )
        if names
    ]
    if reasons:
        advice = "rename the setting, or read another format"
        data += f"{LEFT_OUT} {'; '.join(reasons)}; {advice}\n".encode()
    return data


def bounded(data: bytes, style: Style) -> bytes:
    """Return what was written in a style, unless it is too large to leave the sandbox."""
    if len(data) > BYTES_MAX:
        raise Unwritable(f"it takes more than {BYTES_MAX >> 20} MiB as {style.format}")
    return data


def _shaped(configuration: Configuration, style: Style) -> dict[str, Any]:
    if style.has_origins:
        return {
            name: _with_origin(node.value, configuration.sources[node.layer].origin)
            for name, node in configuration.by_name().items()
        }
    if style.is_flat:
        return _unique((each.name, each.value) for each in configuration.nodes)
    return configuration.tree()


def _with_origin(value: Any, origin: str) -> dict[str, Any]:
    is_masked = not all(each.is_revealed for each in secrets_in(value))
    return {"Value": value, "Key": origin} | ({"Masked": True} if is_masked else {})


def properties(configuration: Configuration) -> dict[str, str]:
    """Flatten a configuration into Spring properties: list items as `hosts[0]`, null as ""."""
    return _properties(configuration.nodes, text_of)


def property_source(configuration: Configuration) -> bytes:
    """Return Spring's properties as a JSON object. Higher layers come first, as in Spring."""
    nodes = configuration.nodes
    if configuration.layers.dialect == "spring":
        nodes = sorted(nodes, key=lambda each: each.binding_rank)
    return msgspec.json.encode(_properties(nodes, _for_java))


def property_sources(configuration: Configuration) -> bytes:
    """Return a JSON list with the properties of each non-empty source, lowest precedence first.

    A document in Spring's dialect lists all its values, even overridden ones, because Spring's
    client merges the sources itself. The client does not know the merge rules of other dialects, so
    their documents list only the values that survive our merge, and state their `profile`.

    `path` is empty for an override. `document` is the position within a multi-document file.
    """
    nodes: list[list[Node]] = [[] for _ in configuration.sources]
    for node in configuration.nodes:
        nodes[node.layer].append(node)
    found = []
    for source, own in zip(configuration.sources, nodes, strict=True):
        document = Document.decode(source.document) if source.document else None
        is_spring = document is not None and document.dialect == "spring"
        if document and is_spring:
            values = {
                name_of(path): text
                for top, value in leaves_in(document)
                for path, text in scalars_of((name_of(top),), value, _for_java)
            }
        else:
            values = _properties(own, _for_java)
        entry = {
            "path": source.origin if document else "",
            "document": document.number if document else None,
            "position": source.position,
            "profile": "" if is_spring else source.profile,
            "values": values,
        }
        if values:
            found.append(entry)
    return msgspec.json.encode(found)


def _for_java(value: Any) -> str | msgspec.Raw:
    """Return a typed number or boolean if Java would print it unchanged, and otherwise text."""
    text = text_of(value)
    return msgspec.Raw(text) if not isinstance(value, str) and _STABLE.fullmatch(text) else text


def _properties(nodes: list[Node], show: Callable[[Any], Any]) -> dict[str, Any]:
    return _unique(
        (name_of(path), text)
        for node in nodes
        for path, text in scalars_of((node.name,), node.value, show)
    )


def keys(configuration: Configuration) -> dict[str, bytes]:
    """Flatten a configuration into KV keys, such as `db/pool`.

    A list is JSON, and null is empty.
    """
    nodes = configuration.nodes
    return _unique((str("/".join(each.path)), text_of(each.value).encode()) for each in nodes)


def _unique(pairs: Iterable[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in pairs:
        if found.setdefault(name, value) != value:
            raise Unwritable(f"two values have the name {name}: rename one, or read it as a tree")
    return found


def environment(
    configuration: Configuration, *, skips_nulls: bool = False, separator: str = ""
) -> dict[str, str]:
    """Return environment variables: `db.pool` as `DB_POOL`, names from env files unchanged.

    If an env file and another file set one variable, the higher layer wins.
    """
    found, owners, clashes = _environment(configuration, separator)
    if clashes:
        variable, names = next(iter(clashes.items()))
        raise Unwritable(f"{names} both map to the variable {variable}")
    if skips_nulls:
        return {name: text for name, text in found.items() if bare(owners[name].value) is not None}
    return found


def offered_variables(configuration: Configuration, style: Style) -> OfferedVariables:
    """Like `environment`, but a fault concerns only its variable, which the host may leave out."""
    dialect = configuration.layers.dialect
    errors: dict[str, str] = {}
    used: dict[str, list[str]] = {}
    variables_of: dict[str, list[str]] = {}
    if style.expands:
        texts = _referable(configuration)
        for node in configuration.nodes:
            full_name = below(configuration.root, node.name) if configuration.root else node.name
            variables_of[full_name] = [
                name for name, _ in _variables(node, dialect, style.separator)
            ]
            try:
                used[node.name] = expand(node, texts)
            except Unwritable as error:
                errors[node.name] = str(error)

    def offer(text: str, node: Node) -> str | VariableObject:
        if node.name in errors:
            return VariableObject(error=errors[node.name])
        if style.skips_nulls and bare(node.value) is None:
            return VariableObject()
        settings = {name.partition("[")[0] for name in used.get(node.name, ())}
        uses = sorted(name for each in settings for name in variables_of.get(each, ()))
        return VariableObject(text, uses=tuple(uses)) if uses else text

    found, owners, clashes = _environment(configuration, style.separator)
    return {name: None if name in clashes else offer(found[name], owners[name]) for name in found}


def _environment(
    configuration: Configuration, separator: str
) -> tuple[dict[str, str], dict[str, Node], dict[str, str]]:
    """Return, by variable: its text, the node that sets it, and the names that clash in it."""
    found: dict[str, str] = {}
    clashes: dict[str, str] = {}
    owners: dict[str, Node] = {}
    for node in configuration.nodes:
        for variable, text in _variables(node, configuration.layers.dialect, separator):
            if "\0" in text or "\0" in variable:
                raise Unwritable(f"{node.name} has a zero byte, which a variable cannot contain")
            owner = owners.get(variable, node)
            if found.get(variable, text) != text and owner.is_variable == node.is_variable:
                clashes[variable] = f"{owner.name} and {node.name}"
            if node.layer >= owner.layer:
                found[variable] = text
                owners[variable] = node
    return found, owners, clashes


def _variables(node: Node, dialect: Dialect, separator: str) -> Iterator[tuple[str, str]]:
    """Yield the variables of one value.

    A list is written as JSON, except for Spring (`DB_HOSTS_0`) and .NET (`DB__HOSTS__0`).
    """
    if node.is_variable:
        yield node.name, text_of(node.value)
    elif dialect in ("spring", "dotnet"):
        for path, text in scalars_of(node.path, node.value):
            words = (word.strip("[]") for word in path)
            # Keep `.` and `-` for .NET. It translates only `__`, so `_` would give a different
            # name.
            if dialect == "dotnet":
                yield (separator or "__").join(words).upper(), text
            else:
                yield _variable(".".join(words), separator), text
    else:
        yield _variable(node.name, separator), text_of(node.value)


def _variable(name: str, separator: str) -> str:
    return _NOT_IN_VARIABLE.sub("_", name.replace(".", separator or "_")).upper()
