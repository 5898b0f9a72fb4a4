"""Join strings that name a discovery provider: `provider=NAME key=value key="other value"`.

Source: Consul's manual, "Cloud auto-join". The strings may hold credentials, so no error quotes a
value.
"""

import re
from collections.abc import Mapping

from registry.redaction import MASK

_QUOTED = r'"(?:[^"\\]|\\.)*+"'
#: One `key=value` pair. In `a= b=1`, `a` is empty, as happens when a template variable is unset.
_PAIR = (
    rf"""({_QUOTED}|[^\s="]++)\s*+=(?:(?=\s++\w++=)|\s*+({_QUOTED}|'[^']*+'|[^\s"]*+))(?:\s++|\Z)"""
)
_ESCAPE = rb"\\(x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|[0-3][0-7]{2}|.)"
_LETTERS = dict(zip(b'abfnrtv\\"', b'\a\b\f\n\r\t\v\\"', strict=True))

#: The arguments that say where to look for agents. Any other argument may be a credential.
_SHOWN_ARGUMENTS = frozenset(
    {
        "addr_type",
        "client_id",
        "credentials_file",
        "ecs_cluster",
        "ecs_family",
        "endpoint",
        "field_selector",
        "host_network",
        "kubeconfig",
        "label_key",
        "label_selector",
        "label_value",
        "namespace",
        "path",
        "project_name",
        "region",
        "resource_group",
        "service",
        "subscription_id",
        "tag_key",
        "tag_name",
        "tag_value",
        "tenant_id",
        "vm_scale_set",
        "zone_pattern",
    }
)

_HOW = 'write key=value, or key="value" with \\" and \\\\ for quotes and backslashes'


def is_discovery(address: str) -> bool:
    """Return whether a join address names a provider instead of an agent.

    Any text that starts with `key=` counts, so that credentials are hidden even if `provider=` is
    misspelt.
    """
    return "provider=" in address or re.match(r'\s*"?\w+"?\s*=', address) is not None


def parse_discovery(text: str) -> tuple[str, dict[str, str]]:
    """Return the provider and its arguments, without the empty ones. Raises `ValueError`."""
    pair = re.compile(_PAIR)
    arguments = dict[str, str]()
    at = len(text) - len(text.lstrip())
    while at < len(text):
        try:
            if not (found := pair.match(text, at)):
                raise ValueError
            key, value = _unquoted(found[1]), _unquoted(found[2] or "")
        except ValueError:
            raise ValueError(f"cannot read the argument at character {at + 1}; {_HOW}") from None
        if key in arguments:
            raise ValueError(f"the argument {key!r} is given twice; remove one")
        arguments[key], at = value, found.end()
    if not (provider := arguments.pop("provider", "")):
        raise ValueError("the provider has no name; write provider=NAME")
    return provider, {key: value for key, value in arguments.items() if value}


def redact_join(address: str) -> str:
    """Return a join address without its credentials."""
    if not is_discovery(address):
        return address
    try:
        provider, arguments = parse_discovery(address)
    except ValueError:
        return MASK
    pairs = (f"{key}={MASK if _is_secret(key) else _quoted(arguments[key])}" for key in arguments)
    return " ".join((f"provider={provider}", *pairs))


def without_credentials(text: str, arguments: Mapping[str, str]) -> str:
    """Return a provider's message as one line, with the values of secret arguments hidden."""
    secrets = (value for key, value in arguments.items() if _is_secret(key))
    for secret in sorted(secrets, key=len, reverse=True):
        text = re.sub(rf"(?<![A-Za-z0-9]){re.escape(secret)}(?![A-Za-z0-9])", MASK, text)
    return " ".join(text.split())


def _is_secret(key: str) -> bool:
    return key not in _SHOWN_ARGUMENTS


def _quoted(value: str) -> str:
    if not re.search(r"""[\s="'\\]""", value):
        return value
    return '"' + re.sub(r'["\\]', r"\\\g<0>", value) + '"'


def _unquoted(word: str) -> str:
    """Remove quotes. In double quotes, decode Go's escapes; a bad escape raises `ValueError`."""
    if word.startswith('"'):
        return re.sub(_ESCAPE, _unescaped, word[1:-1].encode()).decode()
    return word[1:-1] if len(word) > 1 and word[0] == word[-1] == "'" else word


def _unescaped(found: re.Match[bytes]) -> bytes:
    code = found[1]
    if len(code) == 1:
        if code[0] not in _LETTERS:
            raise ValueError
        return bytes([_LETTERS[code[0]]])
    if code[0] in b"uU":
        return chr(min(int(code[1:], 16), 0x110000)).encode()
    return bytes([int(code[1:], 16) if code.startswith(b"x") else int(code, 8)])
