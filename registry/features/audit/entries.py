"""The lines of the audit log, and what they may contain.

A line never has a body or a credential. Of the URL it has only the parts that are known to be
harmless, because clients put secrets into URLs, on purpose or by mistake. Each text and each list
is cut, so that a line has at most 8 kB.
"""

import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from registry.http.api import encode_json
from registry.http.dispatch.routing import Match
from registry.http.operations import valid_text
from registry.http.requests.query_string import Parameters
from registry.http.subjects import Subject
from registry.redaction import redact_urls
from registry.values.acl import HIDDEN
from registry.values.sizes.limits import QUOTED, escaped_json

#: The size limits for one text, and for the list of parameters or subjects. They apply to the
#: written form, in which an escaped character takes six bytes.
_TEXT_BYTES_MAX: Final = 256
_LIST_BYTES_MAX: Final = 2048

#: Shorter tokens are not redacted. Such a token may be an ordinary word, and hiding that word in a
#: key would reveal the token.
_SEARCHED_TOKEN_LENGTH_MIN: Final = 16

_UUID: Final = re.compile(r"([0-9a-f]{8})(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
#: Legacy endpoints whose path ends with the secret of a token.
_SECRET_ARGUMENTS: Final = ("/v1/acl/destroy/", "/v1/acl/info/", "/v1/acl/clone/")
#: These paths take an accessor, but users often pass the secret by mistake.
_ACCESSOR_ARGUMENTS: Final = ("/v1/acl/token/", "/v1/acl/rules/translate/", "/v1/acl/suggest/")
#: Parameters that may contain a credential, or a stored value to search for.
_SECRET_PARAMETER: Final = re.compile(
    "^text$|token|secret|password|accessor|^filter$|^q$", re.IGNORECASE
)


def shown_endpoint(path: str, match: Match | None) -> str:
    """Return the path without secrets. An id that may be secret keeps its first eight digits."""
    # Hide the end of an unknown path: it may be a mistyped path that contains a secret.
    if match is None:
        parts = path.split("/", 3)
        return _UUID.sub(HIDDEN, "/".join([*parts[:3], HIDDEN] if len(parts) > 3 else parts))
    pattern = match.endpoint.pattern
    argument = match.argument
    if pattern in _SECRET_ARGUMENTS or (
        pattern in _ACCESSOR_ARGUMENTS and not _UUID.fullmatch(argument.removesuffix("/clone"))
    ):
        return pattern + HIDDEN
    forms = (form for each in match.endpoint.operations.values() for form in each)
    return _UUID.sub(rf"\1-{HIDDEN}", path) if any(form.has_secret_ids for form in forms) else path


def shown_parameters(query: Parameters, method: str, match: Match) -> dict[str, str]:
    """Return the query parameters that the operation declares.

    A repeated parameter is shown as `topic`, `topic[1]` and so on.

    The repetitions come last, so that they cannot push another parameter out of the line.
    """
    firsts: dict[str, str] = {}
    repetitions: dict[str, str] = {}
    for operation in match.endpoint.operations.get(method, ()):
        for parameter in operation.all_parameters():
            if parameter.location == "query" and (name := parameter.name) in query:
                values = [HIDDEN] if _SECRET_PARAMETER.search(name) else query.get_all(name)
                firsts[name], *others = dict.fromkeys(values)
                repetitions |= {f"{name}[{n}]": value for n, value in enumerate(others, start=1)}
    return firsts | repetitions


def shown_subjects(subjects: Iterable[Subject]) -> list[str]:
    """Return the paths that a request touches, with `*` appended to a path that is a prefix."""
    return [path + "*" * is_prefix for path, is_prefix in subjects]


def cleaned(fields: Mapping[str, Any], token: str) -> dict[str, Any]:
    """Return `fields` ready for logging: each text truncated, valid UTF-8 and without `token`."""
    shown: dict[str, Any] = {}
    for name, value in fields.items():
        if name == "query_params":
            pairs = _first_items((key, _cleaned_text(text, token)) for key, text in value.items())
            more = len(value) - len(pairs)
            shown[name] = dict(pairs) | ({"…": f"({more} more)"} if more else {})
        elif isinstance(value, list):
            texts = _first_items(_cleaned_text(text, token) for text in value)
            more = len(value) - len(texts)
            shown[name] = texts + ([f"…({more} more)"] if more else [])
        elif isinstance(value, dict):
            shown[name] = cleaned(value, token)
        else:
            shown[name] = _cleaned_text(value or "", token)
    return shown


def _cleaned_text(text: str, token: str) -> str:
    if len(token) >= _SEARCHED_TOKEN_LENGTH_MIN:
        text = text.replace(token, HIDDEN)
    # A client that joins or escapes a URL wrongly moves its token into the path or a value. Redact
    # before truncating, because a password is only recognized by the `@` that follows it.
    redacted = redact_urls(text[: QUOTED.maximum], HIDDEN)
    shown = valid_text(redacted[:_TEXT_BYTES_MAX])
    is_cut = len(text) > QUOTED.maximum or len(redacted) > _TEXT_BYTES_MAX
    while (size := len(_encoded(shown)) - len('""')) > _TEXT_BYTES_MAX:
        shown = shown[: len(shown) * _TEXT_BYTES_MAX // size]
        is_cut = True
    return f"{shown}…({len(text)} characters)" if is_cut else shown


def _first_items[T](items: Iterable[T]) -> list[T]:
    fitting = []
    size = 0
    for item in items:
        size += len(_encoded(item)) + len(",")
        if size > _LIST_BYTES_MAX:
            break
        fitting.append(item)
    return fitting


def _encoded(value: object) -> bytes:
    return escaped_json(encode_json(value).decode()).encode()


def event_line(kind: str, payload: Mapping[str, Any]) -> bytes:
    """Return one line of the log, with the current time."""
    now = datetime.now(UTC)
    payload = {"version": "1", "type": kind, "timestamp": now, **payload}
    return _encoded({"created_at": now, "event_type": "audit", "payload": payload}) + b"\n"


def gap_line(lost: int) -> bytes:
    """Return the line that says how many lines could not be written."""
    return event_line("LostEvents", {"count": lost})
