"""The lines of the audit log, and what they may contain.

A line never has a body or a credential. Of the URL it has only the parts that are known to be
harmless, because clients put secrets into URLs, on purpose or by mistake.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from itertools import islice
from typing import Any, Final

from registry.http.api import encode_json
from registry.http.operations import valid_text
from registry.http.query_string import Parameters
from registry.http.routing import Match
from registry.http.subjects import Subject
from registry.redaction import redact_urls
from registry.values.acl import HIDDEN
from registry.values.limits import QUOTED, escaped_json

#: Most values of a parameter, and most subjects. The largest stream and transaction have fewer.
_ITEMS_MAX: Final = 320
#: The texts of a long list share this many characters.
_LIST_CHARACTERS: Final = 16 * QUOTED.maximum

#: A shorter token may be an ordinary word. Hiding that word in a key would reveal the token.
_SEARCHED_TOKEN_LENGTH_MIN: Final = 16

_UUID: Final = re.compile(r"([0-9a-f]{8})(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
#: The legacy API names a token by its secret.
_SECRET_ARGUMENTS: Final = ("/v1/acl/destroy/", "/v1/acl/info/", "/v1/acl/clone/")
#: These take an accessor, which is easily confused with the secret.
_ACCESSOR_ARGUMENTS: Final = ("/v1/acl/token/", "/v1/acl/rules/translate/", "/v1/acl/suggest/")
#: Parameters that may contain a credential, or a stored value to search for.
_SECRET_PARAMETER: Final = re.compile(
    "^text$|token|secret|password|accessor|^filter$|^q$", re.IGNORECASE
)


def shown_endpoint(path: str, match: Match | None) -> str:
    """Return the path without secrets. An id that may be secret keeps its first eight digits."""
    if match is None:  # possibly a mistyped form of a path with a secret
        parts = path.split("/", 3)
        return _UUID.sub(HIDDEN, "/".join([*parts[:3], HIDDEN] if len(parts) > 3 else parts))
    pattern, argument = match.endpoint.pattern, match.argument
    if pattern in _SECRET_ARGUMENTS or (
        pattern in _ACCESSOR_ARGUMENTS and not _UUID.fullmatch(argument.removesuffix("/clone"))
    ):
        return pattern + HIDDEN
    forms = (form for each in match.endpoint.operations.values() for form in each)
    return _UUID.sub(rf"\1-{HIDDEN}", path) if any(form.has_secret_ids for form in forms) else path


def shown_parameters(query: Parameters, method: str, match: Match) -> Iterator[tuple[str, str]]:
    """Yield the parameters that the operation declares. A repeated one is `topic`, `topic[1]` …"""
    for operation in match.endpoint.operations.get(method, ()):
        for parameter in operation.all_parameters():
            if parameter.location == "query" and (name := parameter.name) in query:
                values = [HIDDEN] if _SECRET_PARAMETER.search(name) else query.get_all(name)
                for number, value in enumerate(islice(dict.fromkeys(values), _ITEMS_MAX)):
                    yield f"{name}[{number}]" if number else name, value


def shown_subjects(subjects: Iterable[Subject]) -> list[str]:
    """Return the paths; a prefix ends in `*`."""
    return [path + "*" * is_prefix for path, is_prefix in islice(subjects, _ITEMS_MAX)]


def cleaned(fields: Mapping[str, Any], token: str) -> dict[str, Any]:
    """Return the fields with texts that are valid UTF-8, limited in length and without `token`."""

    def clean(text: str, count: int = 1) -> str:
        if len(token) >= _SEARCHED_TOKEN_LENGTH_MIN:
            text = text.replace(token, HIDDEN)
        share = min(QUOTED.maximum, _LIST_CHARACTERS // count)
        # A client that joins or escapes a URL wrongly moves its token into the path or a value.
        shown = redact_urls(text[:share], HIDDEN)
        if len(text) > share:
            shown += f"…({len(text)} characters)"
        return valid_text(shown)

    def clean_any(value: Any) -> Any:
        if isinstance(value, dict):
            return cleaned(value, token)
        if isinstance(value, list):
            return [clean(each, len(value)) for each in value]
        return clean(value or "")

    return {name: clean_any(value) for name, value in fields.items()}


def event_line(kind: str, payload: Mapping[str, Any]) -> bytes:
    """Return one line of the log, with the current time."""
    now = datetime.now(UTC)
    payload = {"version": "1", "type": kind, "timestamp": now, **payload}
    line = encode_json({"created_at": now, "event_type": "audit", "payload": payload})
    return escaped_json(line.decode()).encode() + b"\n"


def gap_line(lost: int) -> bytes:
    """Return the line that stands for lines that could not be written."""
    return event_line("LostEvents", {"count": lost})
