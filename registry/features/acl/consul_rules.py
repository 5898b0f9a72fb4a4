"""Rewrites ACL rules so that Consul reads them as we do.

The two parsers agree on the usual form. Beyond it they differ: for example, Consul lets "write"
beat "DENY", and fails each token of a policy that it cannot read. So rules in an unusual form are
rewritten.
"""

import re
from typing import Final

from registry.acl.permissions import Permissions
from registry.acl.rules import ATTRIBUTES, NAMED, UNNAMED, parse_rules
from registry.errors import InvalidRules

_GAP: Final = r"(?:[ \t\n]|\r\n|(?:#|//)[^\x00-\x08\n-\x1f\ue123]*+)*+"
_LEVEL: Final = r'[ \t]*+=[ \t]*+"(?:read|list|write|deny)"'
_BLOCK: Final = (
    rf'(?:{"|".join(NAMED)})(?:_prefix)? ++"[ !#%-\[\]-~]*+" *+\{{{_GAP}policy{_LEVEL},?{_GAP}'
    rf"(?:(?:intentions|secrets){_LEVEL},?{_GAP})?\}}"
)
_USUAL_RULE: Final = rf'{_GAP}(?:{_BLOCK}|({"|".join(UNNAMED)})(?![ \t=]*+"list"){_LEVEL}|\Z)'

#: Exported in place of rules that we cannot parse. Consul cannot parse this text either, so it
#: denies the token everything, as we do.
_UNREADABLE: Final = 'operator = "unreadable"\n'


def is_usual(text: str) -> bool:
    """Whether the text has only comments and rules in the form of Consul's manual."""
    position = 0
    seen = set()
    pattern = re.compile(_USUAL_RULE)
    while position < len(text):
        if (found := pattern.match(text, position)) is None or (found[1] and found[1] in seen):
            return False
        seen.add(found[1])
        position = found.end()
    return True


def has_capital_level(text: str) -> bool:
    return not all(map(str.islower, re.findall(r'(?i)"(?:read|list|write|deny)"', text)))


def rewritten(text: str, *, legacy: bool = False) -> str:
    """Return rules that give the same permissions as `text`, with one line for each name."""
    try:
        rules = Permissions(parse_rules(text, legacy=legacy)).rules
    except InvalidRules:
        return _UNREADABLE
    levels = {(rule.resource, rule.name, rule.prefix): rule.access for rule in rules}
    lines = []
    for (resource, name, prefix), level in levels.items():
        if resource in UNNAMED:
            lines.append(f'{resource} = "{level}"\n')
        elif resource in NAMED:
            attribute, controlled = ATTRIBUTES.get(resource, ("", None))
            further = controlled and levels.get((controlled, name, prefix))
            body = f'policy = "{level}"' + (f', {attribute} = "{further}"' if further else "")
            lines.append(f'{resource}{"_prefix" * prefix} "{_escaped(name)}" {{ {body} }}\n')
    return "".join(lines)


def _escaped(name: str) -> str:
    return "".join(
        each if each.isprintable() and each not in '"\\$' else f"\\U{ord(each):08x}"
        for each in name
    )
