"""Rewrites the rules of legacy tokens, in which each name is a prefix, in the current syntax."""

import json
from collections.abc import Iterator
from typing import Any

from registry.acl.rules import NAMED, named_blocks, read_document
from registry.characters import fold
from registry.errors import InvalidRules, UnreadableRules
from registry.values.text.hcl import quote_hcl, top_level_parts


def translate_rules(text: str) -> str:
    """Translate legacy rules into the HCL of a policy. Raises `InvalidRules` for bad syntax.

    Access levels are not validated. A comment inside a rule moves above that rule.
    """
    try:
        read_document(text)
        parts = [
            "\n".join([*comments, "\n\n".join(_translated(member))]).rstrip()
            for comments, member in top_level_parts(text)
        ]
    except UnreadableRules as error:
        raise InvalidRules(f"Failed to parse rules: {error.reason}") from None
    return "\n\n".join(parts)


def _translated(member: str) -> Iterator[str]:
    for word, value in read_document(member).items():
        resource = fold(word).removesuffix("_prefix")
        if resource not in NAMED:
            yield _attribute(word, value)
            continue
        for name, body in named_blocks(word, value):
            lines = "".join(f"  {_attribute(*pair)}\n" for pair in body.items())
            yield f"{resource}_prefix {quote_hcl(name)} {{\n{lines}}}"


def _attribute(key: str, value: Any) -> str:
    shown = json.dumps(value).replace("${", r"\u0024{")
    return f"{key if key.isascii() and key.isidentifier() else quote_hcl(key)} = {shown}"
