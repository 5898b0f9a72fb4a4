"""Hides the values of a check's headers in a response that echoes the request."""

import html
import json
import re
from collections.abc import Callable, Iterable, Sequence
from itertools import product
from urllib.parse import unquote_plus

from registry.redaction import MASK, sounds_secret

#: The headers and values that may appear in a check's output. Anything else may be a key.
_PUBLIC_HEADERS = re.compile(r"host|user-agent|(accept|content|x-forwarded)(-.+)?", re.IGNORECASE)
_PUBLIC_VALUES = frozenset({"", "0", "1", "true", "false"})
#: A value up to this length is hidden only as a whole word, or "eu" would garble "queue".
_SHORT_LENGTH_MAX = 3
#: Most values to search for. The search runs on the event loop, and a caller chooses the headers.
_SECRETS_MAX = 64
#: Stands for `MASK` until the end, so that masking never enlarges the text that is searched next.
#: It is a lone surrogate, which no header and no decoded response contains.
_MARK = "\udc00"

_BACKSLASH_ESCAPE = re.compile(r"\\(?:(?:u00|x)([0-7][0-9a-fA-F])|(\W))")
_HTML_ENTITY = re.compile(r"&#?\w{1,8};")


def secrets_of(headers: Iterable[tuple[str, str]]) -> list[str]:
    """Return the values to hide, also without a scheme such as "Bearer", the longest first."""
    values = (value for name, value in headers if _may_be_key(name, value))
    parts = (part for value in values for part in (value, value.partition(" ")[2]))
    forms = (form for each in parts if each not in _PUBLIC_VALUES for form in _echoed_forms(each))
    return sorted(dict.fromkeys(forms), key=len, reverse=True)


def _echoed_forms(value: str) -> list[str]:
    """Return a value as servers may echo it. Many read the UTF-8 of a header as Latin-1."""
    if value.isascii():
        return [value]
    readings = value, value.encode().decode("latin-1")
    return [form for x in readings for form in (x, json.dumps(x)[1:-1], ascii(x)[1:-1])]


def _may_be_key(header: str, value: str) -> bool:
    if len(value) <= _SHORT_LENGTH_MAX:  # too short for a key, unless the header says otherwise
        return sounds_secret(header)
    return not _PUBLIC_HEADERS.fullmatch(header)


def hide_secrets(text: str, secrets: Sequence[str]) -> str:
    """Mask the secrets, also under two layers of the escapes of JSON, HTML or URLs.

    A text that has an escaped secret is returned unescaped. With more than `_SECRETS_MAX` secrets,
    the whole text is masked.
    """
    if not secrets:
        return text
    if len(secrets) > _SECRETS_MAX:
        return MASK
    text = _masked(text, secrets)
    decoders: list[Callable[[str], str]] = [_unescape_backslashes, _unescape_html, unquote_plus]
    for layers in product(decoders, repeat=2):
        plain = text
        for unescape in layers:
            plain = unescape(plain)
            if plain != text and (masked := _masked(plain, secrets)) != plain:
                text = masked
                plain = masked
    return text.replace(_MARK, MASK)


def _masked(text: str, secrets: Sequence[str]) -> str:
    for secret in secrets:
        if len(secret) <= _SHORT_LENGTH_MAX:
            # A pattern that starts with the secret is searched for much faster.
            word = re.escape(secret)
            text = re.sub(rf"{word}(?<!\w{word})(?!\w)", _MARK, text) if secret in text else text
        else:
            text = text.replace(secret, _MARK)
    return text


def _unescape_backslashes(text: str) -> str:
    return _BACKSLASH_ESCAPE.sub(lambda found: found[2] or chr(int(found[1], 16)), text)


def _unescape_html(text: str) -> str:
    return _HTML_ENTITY.sub(lambda found: html.unescape(found[0]), text)
