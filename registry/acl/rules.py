"""Parses the rule texts of policies, in HCL or JSON. The error texts are part of the API."""

from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any, Final, Literal, NamedTuple

from registry.characters import fold
from registry.enums import OpenEnum, Resource, is_one_of
from registry.errors import (
    HclError,
    InvalidRules,
    InvalidText,
    UnreadableRules,
    closest_name,
    did_you_mean,
)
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


@lru_cache(maxsize=256)  # many tokens share a policy
def parse_rules(text: str, policy: str = "", *, legacy: bool = False) -> tuple[AclRule, ...]:
    """Return the rules of the policy named `policy`. Raises `InvalidRules`.

    Unknown words give no permissions and are ignored. In a `legacy` text each name is a prefix.
    """
    rules = []
    for spelling, value in read_document(text).items():
        word = fold(spelling)
        resource = word.removesuffix("_prefix")
        if is_one_of(word, UNNAMED) and value != "":
            rules.append(AclRule(word, "", False, _level(value, word, word), policy))
        elif is_one_of(resource, NAMED):
            prefix = legacy or word != resource
            for name, body in named_blocks(word, value):
                for controlled, level in _levels(resource, word, name, body):
                    rules.append(AclRule(controlled, name, prefix, level, policy))
    return tuple(rules)


@lru_cache(maxsize=2)  # a write validates, checks and applies one text
def read_document(text: str) -> Mapping[str, Any]:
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
        parse_rules(text, policy, legacy=False)
    except InvalidRules as error:
        return str(error)
    return None


def unclear_rules_error(text: str) -> str | None:
    """Return a message about the first thing that `parse_rules` would ignore or misread, or None.

    A misspelled word or name in a `deny` rule denies nothing, so new rules must have none. A text
    that does not parse gives None, because `rules_error` reports it.
    """
    if rules_error(text):
        return None
    try:
        validate_clear(text)
        validate_names(text, (rule.name for rule in parse_rules(text, "", legacy=False)))
    except InvalidText as error:
        return str(error)
    blocks = (*NAMED, *IGNORED_BLOCKS)
    words = [*UNNAMED, *blocks, *(f"{each}_prefix" for each in blocks)]
    for spelling, value in read_document(text).items():
        if (word := fold(spelling)) not in words:
            return _unknown(spelling, words)
        if is_one_of(resource := word.removesuffix("_prefix"), NAMED):
            known = ["policy", "sentinel", *ATTRIBUTES.get(resource, ())[:1]]
            for _, body in named_blocks(word, value):
                if unknown := [each for each in body if fold(each) not in known]:
                    return _unknown(unknown[0], known)
    return None


def _unknown(word: str, known: list[str]) -> str:
    shown = word[:100]
    return f"unknown word {quote(shown)}{did_you_mean(closest_name(shown, known))}"


def named_blocks(word: str, value: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield name and body of each block `word "name" { … }`. Without a label, the name is ""."""
    for block in _blocks(word, value):
        if any(isinstance(member, str) for member in block.values()):
            yield "", block
            continue
        for name, bodies in block.items():
            for body in _blocks(word, bodies):
                yield name, body


def _blocks(word: str, value: Any) -> list[dict[str, Any]]:
    blocks = value if isinstance(value, list) else [value]
    if not all(isinstance(block, dict) for block in blocks):
        raise UnreadableRules(f'expected a block such as {word} "name" {{ policy = "read" }}')
    return blocks


def _levels(
    resource: Resource, word: str, name: str, body: dict[str, Any]
) -> Iterator[tuple[Resource, RuleLevel]]:
    """Yield each resource that a block controls, with its level."""
    attributes = {fold(key): value for key, value in body.items()}
    yield resource, _level(attributes.get("policy", ""), resource, word, name)
    if resource in ATTRIBUTES:
        attribute, controlled = ATTRIBUTES[resource]
        if attributes.get(attribute, "") != "":
            yield controlled, _level(attributes[attribute], controlled, f"{word} {attribute}", name)


def _level(value: Any, resource: Resource, word: str, name: str | None = None) -> RuleLevel:
    if not isinstance(value, str):
        raise UnreadableRules(f'the level of {word} must be a string such as "read"')
    levels = _LEVELS.get(resource, _USUAL_LEVELS)
    level = fold(value)
    if not is_one_of(level, levels):
        remedy = "" if name is None else f" for {quote(name)}: use one of {', '.join(levels)}"
        raise InvalidRules(f"Invalid {word} policy: {quote(value)}{remedy}")
    return level
