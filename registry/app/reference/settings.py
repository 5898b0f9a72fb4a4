"""The reference of configuration keys. A key's description is the `#:` comment of its field."""

import ast
import inspect
import json
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from typing import Any, NamedTuple, get_args, get_type_hints

from msgspec import Struct

from registry.app.reference.markdown import blocks, comment_above, escaped, link, table
from registry.config.flags import AGENT_FLAGS
from registry.config.key_table import KEYS, Key
from registry.config.merge import key_name
from registry.config.unsupported_keys import ROWS
from registry.config.values import AgentConfig
from registry.values.text.durations import format_duration

_KINDS = {
    "string": "Text",
    "bool": "Boolean",
    "int": "Integer",
    "uint": "Integer from 0",
    "float": "Number",
    "duration": "Duration",
    "durations": "Map of durations",
    "strings": "List of strings",
    "map": "Map of strings",
    "open": "Object",
}


class Setting(NamedTuple):
    """A supported configuration key, or a section of keys, as the reference describes it."""

    key: Key
    # The key's path; NAME stands for a part that the user chooses: `audit.sink.NAME.path`.
    name: str
    about: str
    default: Any
    reloads: bool


def page() -> str:
    sections = defaultdict[str, list[Setting]](list)
    for setting in settings_of(AgentConfig()):
        is_top = not setting.key.members and "." not in setting.name
        sections["" if is_top else setting.name.partition(".")[0]].append(setting)
    parts = ["## Top level"]
    for section in sorted(sections):
        for setting in sorted(sections[section], key=lambda each: each.name):
            level = "##" if setting.name == section else "###"
            parts += [f"{level} `{setting.name}`", *_entry(setting)]
    return blocks([*parts, *_keys_without_effect()])


def settings_of(
    section: Struct, path: str = "", name: str = "", reloads: bool = False
) -> Iterator[Setting]:
    """Yield the settings in a section, at any depth. `section` has their defaults."""
    for field in section.__struct_fields__:
        key = KEYS.get(path + key_name(field))
        if key is None or key.use != "core":
            continue
        about = _comments(type(section))[field]
        default = getattr(section, field)
        setting = Setting(key, name + key_name(field), about, default, reloads or key.reloads)
        below: list[Setting] = []
        if key.kind == "object":
            below += settings_of(default, f"{key.path}.", f"{setting.name}.", setting.reloads)
        elif key.kind == "objects-by-name":
            member = get_args(get_type_hints(type(section))[field])[1]()
            below += settings_of(member, f"{key.path}.", f"{setting.name}.NAME.", setting.reloads)
        if below or not key.members:
            yield from (setting, *below)


@cache
def _comments(section: type) -> dict[str, str]:
    """Return the comment of each field of a struct, also of the inherited ones."""
    if section is Struct:
        return {}
    source = inspect.getsource(section)
    own = {
        ast.unparse(node.target): comment_above(source.splitlines(), node.lineno)
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.AnnAssign)
    }
    return _comments(section.__bases__[0]) | own


def _entry(setting: Setting) -> Iterator[str]:
    key = setting.key
    about, _, stated = setting.about.partition(" Default: ")
    yield _linked(escaped(about))
    if key.members:
        return
    default = _linked(stated.removesuffix(".")) or f"`{_as_in_a_file(setting.default)}`"
    if key.kind == "duration" and not stated:
        default = f'`"{_short(format_duration(setting.default))}"`'
    facts = [_KINDS[key.kind], f"default: {default}"]
    facts.append("**reloads**" if setting.reloads else "needs a restart")
    facts += [f"flag: `-{each.flag.name}`" for each in AGENT_FLAGS if each.key == key.path]
    facts += [f"formerly `{name}`" for name in key.old_names]
    yield f"> {' · '.join(facts)}"


def _as_in_a_file(value: Any) -> str:
    return json.dumps(int(value) if isinstance(value, float) and value.is_integer() else value)


def _short(duration: str) -> str:
    """Return "72h" for "72h0m0s"."""
    return re.sub(r"(?<=[hm])(0m)?0s$", "", duration)


def _linked(text: str) -> str:
    """Turn each configuration key in `text` into a link to its entry."""

    def replace(found: re.Match[str]) -> str:
        key = KEYS.get(found[1])
        return link(key.path) if key and key.use == "core" and key.attribute else found[0]

    return re.sub(r"`([\w.]+)`", replace, text)


def _keys_without_effect() -> Iterator[str]:
    reasons = defaultdict[str, list[str]](list)
    for row in ROWS.values():
        if not row.switch:
            reasons[f"**refused:** {row.reason}" if row.is_refused else row.reason].append(
                f"`{row.path}`"
            )
    yield "## Keys of Consul without effect"
    yield (
        "These keys are accepted. The log and `registry validate` name each with its reason, unless"
        " its value turns the thing off. A refused key stops the start, because it would protect"
        " something."
    )
    yield table(("why", "keys"), ((why, ", ".join(keys)) for why, keys in reasons.items()))
