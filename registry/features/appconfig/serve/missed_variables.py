"""Accepts and describes the names of variables that the program of an instance does not get."""

import re
from typing import Final

from registry.acl.permissions import Permissions
from registry.api_objects.variables import NAME_CHARACTERS_MAX, NAMES_MAX
from registry.features.appconfig.tables.permissions import would_read_profile
from registry.features.appconfig.tables.reports import NONE_MISSED, Report, reporter_at
from registry.storage.store import Reader

#: A name, or a pattern of `-env`.
_NAME: Final = re.compile(r"[A-Za-z0-9_.-]+\*?|\*")


def valid_names(texts: list[str] | None) -> tuple[str, ...]:
    """Return the names that may be stored. Refusing the others would lose the whole report."""
    first = (texts or [])[:NAMES_MAX]
    return tuple(it for it in first if len(it) <= NAME_CHARACTERS_MAX and _NAME.fullmatch(it))


def missed_warning(permissions: Permissions, reader: Reader, app: str, report: Report) -> str:
    """Return the warning for an instance; "" unless the token may read all of its profiles."""
    missed = reporter_at(reader, report.node, report.instance).missed_of(app)
    profiles = "", *report.profiles
    if missed == NONE_MISSED or not all(
        would_read_profile(permissions, app, it) for it in profiles
    ):
        return ""
    sentences = {
        "No value fills {} of -env.": missed.unfilled,
        "Changed, but left out by -env: {}.": missed.changes_left_out,
    }
    return " ".join(text.format(", ".join(names)) for text, names in sentences.items() if names)
