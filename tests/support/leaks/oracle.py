"""Decides what rules allow, as permissions.md describes them and without `registry.acl`."""

from collections.abc import Iterable
from typing import NamedTuple

NAMED = ("key", "service", "node", "session", "event", "query", "agent")
UNNAMED = ("operator", "keyring", "acl")


class OracleRule(NamedTuple):
    resource: str
    name: str
    is_prefix: bool
    level: str  # "read", "write" or "deny"
    secrets: bool = False

    def matches(self, name: str) -> bool:
        return name.startswith(self.name) if self.is_prefix else name == self.name

    def __str__(self) -> str:
        if self.resource in UNNAMED:
            return f'{self.resource} = "{self.level}"'
        word = self.resource + "_prefix" * self.is_prefix
        secrets = '\nsecrets = "read"' * self.secrets
        return f'{word} "{self.name}" {{\npolicy = "{self.level}"{secrets}\n}}'


def parse_needs(needs: str) -> list[list[str]]:
    """Split "node:a:read acl::write" into resource, name and access of each need."""
    return [need.split(":") for need in needs.split()]


def permits(rules: Iterable[OracleRule], needs: str) -> bool:
    """Whether the rules allow all needs. "|" separates alternatives. The default is deny."""
    return any(
        all(
            _permits([rule for rule in rules if rule.resource == resource], name, access)
            for resource, name, access in parse_needs(alternative)
        )
        for alternative in needs.split("|")
    )


def _permits(rules: list[OracleRule], name: str, access: str) -> bool:
    matching = [rule for rule in rules if rule.matches(name)]
    if access == "write-tree":
        below = all(
            _permits([same for same in rules if same[:3] == rule[:3]], rule.name, "write")
            for rule in rules
            if rule.name.startswith(name)
        )
        return below and _permits([rule for rule in rules if rule.is_prefix], name, "write")
    if access == "read-secret":
        return _permits(rules, name, "read") and any(rule.secrets for rule in matching)
    closest = max(((not rule.is_prefix, len(rule.name)) for rule in matching), default=None)
    levels = {rule.level for rule in matching if (not rule.is_prefix, len(rule.name)) == closest}
    return "deny" not in levels and bool(levels & {access, "write"})
