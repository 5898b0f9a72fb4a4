"""Prints the objects of access control, as aligned text or as JSON."""

import base64
import re
from collections.abc import Callable, Iterable, Mapping, Sequence

from registry.cli.acl.objects import Fields
from registry.cli.command import FORMAT, Invocation
from registry.cli.output import one_line, print_json, say_lines
from registry.values.text.goflags import switch

#: Formats an ACL object as lines. The second argument has the extra fields that -meta shows.
Describe = Callable[[Fields, Mapping[str, object]], list[str]]


OUTPUT_FLAGS = (FORMAT, switch("meta", "Also show hashes and Raft indexes."))


def show(call: Invocation, rendered: Fields | Sequence[Fields], describe: Describe) -> None:
    """Print one object or a list of objects, as -format and -meta ask."""
    if call.wants_json:
        print_json(rendered)
        return
    with_meta = call.flags.values.get("meta")
    listed = [rendered] if isinstance(rendered, dict) else rendered
    say_lines("\n".join(describe(each, _meta(each) if with_meta else {})) for each in listed)


def _meta(fields: Fields) -> dict[str, object]:
    return {
        "Hash": base64.b64decode(fields["Hash"]).hex() if fields.get("Hash") else None,
        "Create Index": fields.get("CreateIndex"),
        "Modify Index": fields.get("ModifyIndex"),
    }


def indexes_last(fields: Fields) -> Fields:
    """Move `CreateIndex` and `ModifyIndex` to the end, for the JSON of policies and roles."""
    return dict(sorted(fields.items(), key=lambda item: item[0].endswith("Index")))


def labelled(values: Mapping[str, object], width: int = 14) -> list[str]:
    """Format "Label: value" lines, with the values at column `width`. None values are skipped."""
    return [
        one_line(
            f"{label}: ".ljust(width)
            + (str(value).lower() if isinstance(value, bool) else str(value))
        )
        for label, value in values.items()
        if value is not None
    ]


def section(title: str, lines: Iterable[str]) -> list[str]:
    """A title with indented lines below it; nothing if there are no lines."""
    indented = [f"   {line}" for line in lines]
    return [f"{title}:", *indented] if indented else []


def time_text(value: str | None) -> str | None:
    """Convert a time of the API to the form `2020-01-02 03:04:05.6 +0000 UTC`."""
    found = re.fullmatch(r"(.+)T(.+?)(Z|[+-]\d\d:\d\d)", value or "")
    if found is None:
        return value
    offset = found[3].replace(":", "")
    return f"{found[1]} {found[2]} " + ("+0000 UTC" if offset == "Z" else f"{offset} {offset}")
