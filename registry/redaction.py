"""Shows URLs without their credentials, for outputs, errors, logs and reports.

The user information is hidden as a whole, because many services take a token as the user's name. So
are the values of parameters whose names sound secret. A secret in a path cannot be recognized.

The catalog stores results of these functions (`registry.state.catalog.credentials`), so changing
the rules that it uses needs a new feature level.
"""

import re
from collections.abc import Container

from registry.characters import TextPattern, fold

MASK = "hidden"

#: The message to show instead of a URL parser's own error, which may quote part of a password.
INVALID_URL = "invalid URL: check its host and port, and escape special characters in a password"

_CAMEL = re.compile(r"(?<=[a-z0-9])(?=[A-Z])")
_SECRET_NAME = re.compile(
    r"(^|[_.-])(secret|token|password|passwd|passphrase|credential|authorization|cookie|"
    r"(api|private|signing|encryption|access)[_.-]?key)s?($|[_.-])"
)
#: Matches parameters that sound secret. They need their own pattern, because their names are
#: shorter than the names of settings, and often have no separators.
_SECRET_PARAMETER = re.compile(
    r"token|secret|passw|signature|(key|pwd)$|(^|[_.\[-])(auth|code|jwt|pass|pw|sig)($|[_.\]-])"
)

#: The most URLs and parameters that are examined in one text. The rest of the text is hidden.
_JUDGED_MAX = 1024

_PARAMETER = TextPattern(r"[?&;#]([\w.%\[\]-]{1,64}+)=")
_ESCAPES = re.compile(r"(?:%[0-9A-Fa-f]{2})+")
_VALUE_IN_URL = TextPattern(r"[^&#]*")
#: Matches a parameter's value in a URL within other text. It stops before a colon or comma that is
#: followed by a space, and before an escaped quote.
_VALUE_IN_TEXT = TextPattern(r"""(?>[^&#\s"<>:,\\]++|[:,](?=\S)|\\\\|\\(?!"))*+""")
_ESCAPED_URL_WITH_USER = TextPattern(
    r"[hH][tT][tT][pP][sS\u017f]?%3[aA]%2[fF]%2[fF](?:(?!%2[fF])[^&?;#\s]){1,256}?%40"
)

#: Matches the `user:password@` of a URL. The second alternative covers a password with an unescaped
#: `/`, `?` or `#`, which it recognizes because no port number follows the colon.
_USER_IN_URL = TextPattern(
    r"\A(\s*+(?>[A-Za-z][\w+.-]*+:/++|//)?+)(?:[^/?#]*|[^/?#:\[]*+:(?!\d++/).*)@", re.DOTALL
)
_USER_IN_TEXT = TextPattern(
    r"""(://)(?:[^\s/?#"]*|[^\s/?#":\[]*+:(?!\d++(?![\w%]))[^\s"@]{0,256}+)@"""
)


def redact_url(url: str, mask: str = MASK, secret_names: Container[str] = ()) -> str:
    """Hide the credentials in a URL. The input may be an invalid URL, or lack its scheme."""
    if "@" in url:
        url = _USER_IN_URL.for_text(url).sub(rf"\1{mask}@", url)
    return _without_secrets(url, _VALUE_IN_URL, mask, secret_names)


def redact_urls(text: str, mask: str = MASK) -> str:
    """Hide the credentials of all URLs in a text. Takes linear time."""
    return _without_secrets(text, _VALUE_IN_TEXT, mask, ())


def sounds_secret(name: str) -> bool:
    """Whether the name of a setting or a header suggests that its value is a credential."""
    return bool(_SECRET_NAME.search(fold(_CAMEL.sub("_", name))))


def _without_secrets(text: str, value: TextPattern, mask: str, secret_names: Container[str]) -> str:
    if "@" in text:
        if text.count("://") > _JUDGED_MAX:
            text = "://".join([*text.split("://", _JUDGED_MAX + 1)[:-1], mask])
        text = _USER_IN_TEXT.for_text(text).sub(rf"\1{mask}@", text)
    if "=" not in text:
        return text
    parts: list[str] = []
    done = 0
    secret_value = value.for_text(text)
    escaped_url = _ESCAPED_URL_WITH_USER.for_text(text)
    for count, found in enumerate(_PARAMETER.for_text(text).finditer(text)):
        if count == _JUDGED_MAX:
            return "".join([*parts, text[done : found.end()], mask])
        name = _ESCAPES.sub(_unescaped, found[1])
        start = found.end()
        if start > done and (
            name in secret_names
            or sounds_secret(name)
            or _SECRET_PARAMETER.search(fold(name))
            or escaped_url.match(text, start)
        ):
            secret = secret_value.match(text, start)
            if secret and secret[0]:
                parts += [text[done:start], mask]
                done = secret.end()
    return "".join([*parts, text[done:]])


def _unescaped(escapes: re.Match[str]) -> str:
    return bytes.fromhex(escapes[0].replace("%", "")).decode(errors="replace")
