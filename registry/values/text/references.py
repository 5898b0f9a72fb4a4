"""References in a text, for `appconfig exec -expand`: `${db.password}` and `${db.password|url}`.

`$${` stands for a literal `${`. Inserted text is not searched for further references.
"""

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

from registry.errors import InvalidInput

#: The most characters that the references of one text may insert.
INSERTED_MAX: Final = 16 << 20

_REFERENCE: Final = re.compile(r"\$\$\{|\$\{(?:([\w.\[\]-]{1,256})(\|url)?\})?")


def expanded(text: str, values: Mapping[str, str]) -> str:
    """Replace the references in `text` by `values`, which are given by their full names.

    Raises `InvalidInput`, whose message continues a sentence about the text and shows no value.
    """
    inserted = 0

    def value_of(found: re.Match[str]) -> str:
        nonlocal inserted
        name, for_url = found.groups()
        if found[0] == "$${":
            return "${"
        if not name:
            raise InvalidInput("has a ${ that is not ${name} or ${name|url}; write $${ to keep it")
        if name not in values:
            raise InvalidInput(f"refers to ${{{name}}}, but the application has no such value")
        if (inserted := inserted + len(values[name])) > INSERTED_MAX:
            raise InvalidInput(f"would grow by more than {INSERTED_MAX >> 20} MiB")
        return quote(values[name], safe="") if for_url else values[name]

    return _REFERENCE.sub(value_of, text)


def names_in(text: str) -> list[str]:
    """Return the names to which a text refers."""
    return [name for name, _ in _REFERENCE.findall(text) if name]
