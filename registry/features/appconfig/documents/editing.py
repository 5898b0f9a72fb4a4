"""Proposes edits that set one value in the text of a file, and leave the rest as it is.

An edit is a guess: the caller parses and merges the result, and keeps the first that is right.
Libraries that write whole files back change indentation and quotes, and know no dialects.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import yaml

from registry.features.appconfig.documents.json_format import read_json, without_comments
from registry.features.appconfig.documents.line_formats import write_properties
from registry.features.appconfig.documents.names import Path, first_index, name_of, path_of
from registry.features.appconfig.documents.toml_format import write_toml
from registry.features.appconfig.documents.values import Unwritable
from registry.features.appconfig.documents.yaml_format import write_yaml

#: The start and the end of a part of the text, and its replacement.
_Edit = tuple[int, int, str]

_LINE: Final = re.compile(
    r"^[ \t]*+(?:\[(?P<section>[^\r\n]+?)\]|(?P<document>[#!]---)"
    r"|(?:export )?(?P<name>[^\s#;!=:]++)[ \t]*+[=:][ \t]*+(?P<value>[^\r\n]*))",
    re.MULTILINE,
)
_BEFORE_COMMENT: Final = re.compile(r"""(?:"(?:\\.|[^"\\])*+"|'[^']*+'|(?![ \t]++#).)*+""")
_LINE_END: Final = re.compile(r"\r?\n|\Z")


def edited(text: str, format: str, name: str, value: str) -> Iterator[str]:
    """Versions of `text` in which `name` may have this JSON value, the likeliest first."""
    edits = _in_tree if format in ("yaml", "json") else _in_lines
    newline = "\r\n" if "\r\n" in text else "\n"
    with suppress(yaml.YAMLError, Unwritable, RecursionError):
        for start, end, new in edits(text, format, path_of(name), value):
            yield text[:start] + new.replace("\n", newline) + text[end:]


def _rest(path: Path, name: str) -> Path | None:
    """What follows `name` in `path`, in the spelling of any dialect. None if it does not fit."""

    def folded(words: Path) -> str:
        return re.sub("[-_\"']", "", name_of(words)).lower()

    head = path_of(name) if name else ()
    return path[len(head) :] if folded(path[: len(head)]) == folded(head) else None


def _after_line(text: str, at: int, lines: str) -> _Edit:
    """Insert below the line that has the position `at`; with 0, at the top."""
    end = next(_LINE_END.finditer(text, at)).start()
    return (end, end, f"\n{lines}") if at else (0, 0, f"{lines}\n")


# YAML, and JSON as a part of it


def _in_tree(text: str, format: str, path: Path, value: str) -> Iterator[_Edit]:
    is_json = format == "json"
    source = without_comments(text).replace("\t", " ") if is_json else text
    roots = list(yaml.compose_all(source, yaml.BaseLoader))
    for root in roots:
        yield from _in_node(text, root, path, value, is_json)
    if not roots:
        lines = _inline(path, value) if is_json else _block(path, value, 0)
        yield _after_line(text, len(text.rstrip()), lines)


def _in_node(text: str, node: Any, path: Path, value: str, is_json: bool) -> Iterator[_Edit]:
    is_taken = False
    for name, key, child in _children(node):
        rest = _rest(path, name)
        is_taken |= name == path[0]
        if rest:
            yield from _in_node(text, child, rest, value, is_json)
        elif rest is not None:
            yield _replacement(text, key, child, value, is_json or node.flow_style)
    if isinstance(node, yaml.MappingNode) and not (is_taken or first_index(path)):
        yield _insertion(text, node, path, value)


def _children(node: Any) -> list[tuple[str, Any, Any]]:
    if isinstance(node, yaml.MappingNode):
        return [(key.value, key, child) for key, child in node.value]
    items = node.value if isinstance(node, yaml.SequenceNode) else []
    return [(f"[{at}]", None, child) for at, child in enumerate(items)]


def _replacement(text: str, key: Any, old: Any, value: str, is_inline: bool) -> _Edit:
    start, end = old.start_mark.index, _end(text, old)
    new = value if is_inline or getattr(old, "style", "") == '"' else _yaml(value)
    if key and (start >= end or old.start_mark.line > key.end_mark.line):
        return key.end_mark.index, end, f": {new}"
    return start, end, new


def _insertion(text: str, mapping: Any, path: Path, value: str) -> _Edit:
    if not mapping.value:
        at = mapping.end_mark.index - 1
        return at, at, _inline(path, value)[1:-1]
    key, last = mapping.value[-1]
    mark = key.start_mark
    if not mapping.flow_style:
        return _after_line(text, _end(text, mapping), _block(path, value, mark.column))
    indent, at = text[mark.index - mark.column : mark.index], _end(text, last)
    return at, at, (f",\n{indent}" if indent.isspace() else ", ") + _inline(path, value)[1:-1]


def _end(text: str, node: Any) -> int:
    """The mark of a block lies behind the comments after it, and that of an alias at its anchor."""
    if isinstance(node, yaml.ScalarNode) or node.flow_style:
        return len(text[: node.end_mark.index].rstrip())
    return max(_end(text, each) for each in _children(node)[-1][1:] if each)


def _yaml(value: str) -> str:
    is_text = value.startswith('"')
    return write_yaml({"a": read_json(value)}).decode()[3:-1] if is_text else value


def _block(path: Path, value: str, column: int) -> str:
    keys = (f"{' ' * (column + 2 * at)}{_yaml(json.dumps(it))}:" for at, it in enumerate(path))
    return "\n".join(keys) + f" {_yaml(value)}"


def _inline(path: Path, value: str) -> str:
    return "".join(f"{{{json.dumps(word)}: " for word in path) + value + "}" * len(path)


# Formats with one value in a line


def _in_lines(text: str, format: str, path: Path, value: str) -> Iterator[_Edit]:
    new = _line_value(format, read_json(value))
    sections: list[tuple[Path | None, int]] = [(path, 0)]  # the path within each, and its end
    for line in _LINE.finditer(text):
        if not line["name"]:
            sections.append((_rest(path, line["section"] or ""), line.end()))
            continue
        sections[-1] = (rest := sections[-1][0]), line.end()
        if rest and _rest(rest, line["name"]) == ():
            old = _BEFORE_COMMENT.match(line["value"]) if format in ("toml", "env") else None
            yield line.start("value"), line.start("value") + old.end() if old else line.end(), new
    sign = " = " if format in ("toml", "ini") else "="
    for _, end, name in sorted((len(it), end, name_of(it)) for it, end in sections if it):
        if format != "ini" or "." not in name:
            yield _after_line(text, end, name + sign + new)


def _line_value(format: str, value: Any) -> str:
    if format == "toml":
        return write_toml({"a": [value]}).decode()[len("a = [") : -len("]\n")]
    if not isinstance(value, str):
        raise Unwritable("this format has only text")
    if format == "properties":
        return write_properties({"a": value}).decode()[2:-1]
    needs_quotes = format == "env" and re.search(r"[^\w.,:/@%+=-]", value)
    return json.dumps(value, ensure_ascii=False) if needs_quotes else value
