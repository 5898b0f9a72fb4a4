"""The reference of the commands, from the same definitions as their help texts."""

import inspect
import re
from collections.abc import Iterable, Iterator
from itertools import groupby

from registry.app.reference.markdown import blocks, code_block, escaped, link, outside_code, table
from registry.cli.command import CLIENT_FLAGS, PARTITION_FLAG, PROGRAM, SERVER_FLAGS
from registry.cli.table import COMMANDS, GROUPS, load
from registry.config.flags import AGENT_FLAGS
from registry.values.text.goflags import Flag

#: `CommandSpec.http` -> the headings of the shared flags that the command takes.
_SHARED = {"": [], "client": ["HTTP API options"], "server": ["HTTP API options", "Server options"]}


def page() -> str:
    words = sorted({name.split()[0] for name in COMMANDS})
    overview = ((link(word), GROUPS.get(word) or COMMANDS[word][1]) for word in words)
    parts = [table(("command", "purpose"), overview), "## Shared options"]
    parts += ["### HTTP API options", _flags(CLIENT_FLAGS)]
    parts += ["### Server options", _flags((*SERVER_FLAGS, PARTITION_FLAG))]
    for word, names in groupby(sorted(COMMANDS, key=str.split), lambda name: name.split()[0]):
        if word in GROUPS:
            parts += [f"## `{word}`", f"{GROUPS[word]}."]
        for name in names:
            parts += [f"{'###' if word in GROUPS else '##'} `{name}`", *_entry(name)]
    return blocks(parts)


def _entry(name: str) -> Iterator[str]:
    spec = load(name)
    yield code_block("text", f"{PROGRAM} {spec.usage}")
    for paragraph in inspect.cleandoc(spec.run.__doc__ or "").split("\n\n"):
        if paragraph.startswith("$ "):
            yield code_block("console", paragraph)
        else:
            yield code_block("text", paragraph) if "\n " in f"\n{paragraph}" else _prose(paragraph)
    yield _flags([each.flag for each in AGENT_FLAGS] if name == "agent" else spec.flags)
    if shared := _SHARED[spec.http]:
        yield f"It also takes the {' and the '.join(link(each, each) for each in shared)}."


def _flags(flags: Iterable[Flag]) -> str:
    rows = (
        (f"`-{flag.name}{'' if flag.is_switch else f'=<{flag.metavar}>'}`", _prose(flag.help))
        for flag in sorted(flags, key=lambda flag: flag.name)
    )
    return table(("option", "meaning"), rows)


def _prose(text: str) -> str:
    """Return a help text as Markdown, with its flags as code."""
    flag = re.compile(r"(?<![^\s(])-[a-z][\w-]*(=\w+)?")
    return escaped(outside_code(text, lambda prose: flag.sub(r"`\g<0>`", prose)))
