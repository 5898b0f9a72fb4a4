"""Parses the rule texts of policies, in HCL or JSON. The error texts are part of the API."""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Final, Literal, NamedTuple

from registry.characters import fold
from registry.enums import OpenEnum, Resource, is_one_of
from registry.errors import HclError, InvalidRules, InvalidText, UnreadableRules
from registry.spelling import closest_name, did_you_mean
from registry.values.sizes import limits
from registry.values.text.hazards import validate_names
from registry.values.text.hcl import HclReader, quote_hcl, validate_clear
from registry.values.text.quote import quote

#: What a rule grants.
RuleLevel = OpenEnum[Literal["read", "list", "write", "deny"]]

#: `NAMED` resources have rules for names or prefixes. `UNNAMED` resources have a single rule.
NAMED: Final[tuple[Resource, ...]] = (
    "agent",
    "event",
    "key",
    "node",
    "query",
    "service",
    "session",
)
UNNAMED: Final[tuple[Resource, ...]] = ("acl", "keyring", "operator", "mesh", "peering")
#: Resources that fall back to the rule for `operator` if they have no rule of their own.
OPERATOR_PARTS: Final[tuple[Resource, ...]] = ("mesh", "peering")
#: Blocks that give no permissions, as in Consul's community edition.
IGNORED_BLOCKS: Final = ("namespace", "partition", "identity")

#: Resource -> (extra attribute in its rules, the resource that this attribute controls).
ATTRIBUTES: Final[dict[Resource, tuple[str, Resource]]] = {
    "service": ("intentions", "intention"),
    "key": ("secrets", "secret"),
}

#: The longest rule text, in characters: about 3,000 rules. It limits the time to parse a policy.
RULES_LENGTH_MAX: Final = limits.RULES.maximum

_BLOCKS: Final = (*NAMED, *IGNORED_BLOCKS)
_WORDS: Final = (*UNNAMED, *_BLOCKS, *(f"{each}_prefix" for each in _BLOCKS))

_USUAL_LEVELS: Final[tuple[RuleLevel, ...]] = ("read", "write", "deny")
_LEVELS: Final[dict[Resource, tuple[RuleLevel, ...]]] = {
    "key": ("read", "list", "write", "deny"),
    "secret": ("read", "deny"),
}


class AclRule(NamedTuple):
    """One parsed rule. An `intentions` or `secrets` attribute becomes a separate rule."""

    resource: Resource
    name: str
    prefix: bool
    access: RuleLevel
    policy: str = ""  # the name of the policy that has the rule

    @property
    def text(self) -> str:
        """The rule in HCL, on one line."""
        if self.resource in UNNAMED:
            return f'{self.resource} = "{self.access}"'
        word: str = self.resource
        attribute = "policy"
        for owner, (name, resource) in ATTRIBUTES.items():
            if resource == self.resource:
                word = owner
                attribute = name
        word += "_prefix" if self.prefix else ""
        return f'{word} {quote_hcl(self.name)} {{ {attribute} = "{self.access}" }}'


class _Parsed(NamedTuple):
    rules: tuple[AclRule, ...]
    #: The first word that gives no permissions, and the words that may stand in its place.
    unknown: tuple[str, Sequence[str]] | None


def parse_rules(
    text: str, policy: str = "", *, legacy: bool = False, is_kept: bool = True
) -> tuple[AclRule, ...]:
    """Return the rules of the policy named `policy`. Raises `InvalidRules`.

    Unknown words give no permissions and are ignored. In a `legacy` text each name is a prefix.
    Without `is_kept`, the text does not evict stored policies from the cache.
    """
    return (_parse if is_kept else _parse.__wrapped__)(text, policy, legacy).rules


@lru_cache(maxsize=256)  # many tokens share a policy, and its write has parsed it already
def _parse(text: str, policy: str, legacy: bool) -> _Parsed:
    rules = []
    unknown: tuple[str, Sequence[str]] | None = None
    for spelling, value in read_document(text).items():
        word = fold(spelling)
        resource = word.removesuffix("_prefix")
        if is_one_of(word, UNNAMED) and value != "":
            rules.append(AclRule(word, "", False, _level(value, word, word), policy))
        elif is_one_of(resource, NAMED):
            prefix = legacy or word != resource
            attribute, controlled = ATTRIBUTES.get(resource, ("", None))
            known = ("policy", "sentinel", attribute) if attribute else ("policy", "sentinel")
            for name, body in named_blocks(word, value):
                attributes = {}
                for key, given in body.items():
                    attributes[folded := fold(key)] = given
                    if folded not in known:
                        unknown = unknown or (key, known)
                level = _level(attributes.get("policy", ""), resource, word, name)
                rules.append(AclRule(resource, name, prefix, level, policy))
                if controlled and (given := attributes.get(attribute, "")) != "":
                    level = _level(given, controlled, f"{word} {attribute}", name)
                    rules.append(AclRule(controlled, name, prefix, level, policy))
        elif word not in _WORDS:
            unknown = unknown or (spelling, _WORDS)
    return _Parsed(tuple(rules), unknown)


def read_document(text: str) -> dict[str, Any]:
    """Parse a rule text into a dict, without validating the rules. Raises `InvalidRules`."""
    if len(text) > RULES_LENGTH_MAX:
        raise UnreadableRules(f"longer than {RULES_LENGTH_MAX} characters: use several policies")
    try:
        return HclReader(text, joins_lists=True).read()
    except HclError as error:
        raise UnreadableRules(str(error)) from None


def rules_error(text: str, policy: str = "") -> str | None:
    """Return the error message if `text` does not parse as the rules of a policy, else None."""
    try:
        parse_rules(text, policy)
    except InvalidRules as error:
        return str(error)
    return None


def unclear_rules_error(text: str, policy: str = "") -> str | None:
    """Return a message about the first thing that `parse_rules` would ignore or misread, or None.

    A misspelled word or name in a `deny` rule denies nothing, so new rules must have none. A text
    that does not parse gives None, because `rules_error` reports it.
    """
    try:
        rules, unknown = _parse(text, policy, False)
    except InvalidRules:
        return None
    try:
        validate_clear(text)
        validate_names(text, (rule.name for rule in rules))
    except InvalidText as error:
        return str(error)
    if unknown is None:
        return None
    shown = unknown[0][:100]
    return f"unknown word {quote(shown)}{did_you_mean(closest_name(shown, unknown[1]))}"


def named_blocks(word: str, value: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield name and body of each block `word "name" { … }`. Without a label, the name is ""."""
    for block in _blocks(word, value):
        if str in map(type, block.values()):
            yield "", block
            continue
        for name, bodies in block.items():
            for body in _blocks(word, bodies):
                yield name, body


def _blocks(word: str, value: Any) -> list[dict[str, Any]]:
    blocks = value if isinstance(value, list) else [value]
    for block in blocks:
        if not isinstance(block, dict):
            raise UnreadableRules(f'expected a block such as {word} "name" {{ policy = "read" }}')
    return blocks


def _level(value: Any, resource: Resource, word: str, name: str | None = None) -> RuleLevel:
    if not isinstance(value, str):
        raise UnreadableRules(f'the level of {word} must be a string such as "read"')
    levels = _LEVELS.get(resource, _USUAL_LEVELS)
    level = fold(value)
    if not is_one_of(level, levels):
        remedy = "" if name is None else f" for {quote(name)}: use one of {', '.join(levels)}"
        raise InvalidRules(f"Invalid {word} policy: {quote(value)}{remedy}")
    return level
