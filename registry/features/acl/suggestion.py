"""Writes the smallest policy that allows a set of permissions, for the default policy "deny".

Smallest means least permissions: each rule names exactly what was used, at the lowest level. Only
the deletion of a tree and a read of all names get a prefix rule, because nothing less allows them.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable

from registry.acl.permissions import READ_ALL, Permission, Permissions
from registry.acl.rules import UNNAMED, AclRule
from registry.enums import Resource
from registry.values.text.hcl import quote_hcl


def suggest_rules(uses: Collection[Permission]) -> list[str]:
    """Return the minimal rules that allow `uses`, in HCL with one rule per line."""
    trees = _tree_rules(each.name for each in uses if each.access == "write-tree")
    trees += [AclRule(each.resource, "", True, "read") for each in uses if each.access == READ_ALL]
    by_trees = Permissions(trees)
    accesses: dict[tuple[Resource, str], set[str]] = defaultdict(set)
    for resource, name, access in uses:
        if access == READ_ALL or by_trees.allows(resource, name, access):
            continue
        if resource == "intention":  # intentions are granted inside the service's rule
            accesses["service", name].add(f"{access}-intentions")
        else:
            accesses[resource, name].add(access)
    lines = [rule.text for rule in by_trees.rules]
    for (resource, name), used in accesses.items():
        # An exact rule overrides a prefix rule, so it must also grant what the prefix rule grants.
        used.update(level for level in ("read", "write") if by_trees.allows(resource, name, level))
        lines.append(_exact_rule(resource, name, used))
    return sorted(lines)


def _tree_rules(prefixes: Iterable[str]) -> list[AclRule]:
    rules: list[AclRule] = []
    for prefix in sorted(prefixes):
        if not rules or not prefix.startswith(rules[-1].name):
            rules.append(AclRule("key", prefix, True, "write"))
    return rules


def _exact_rule(resource: Resource, name: str, used: set[str]) -> str:
    levels = [level for level in ("write", "list", "read") if level in used]
    level = levels[0] if levels else "read" if "read-secret" in used else "deny"
    if resource in UNNAMED:
        return AclRule(resource, "", False, level).text
    attributes = [f'policy = "{level}"']
    if "read-secret" in used:
        attributes.append('secrets = "read"')
    if "write-intentions" in used:
        attributes.append('intentions = "write"')
    elif level == "deny":  # any level but "deny" already allows reading the intentions
        attributes.append('intentions = "read"')
    return f"{resource} {quote_hcl(name)} {{ {', '.join(attributes)} }}"
