"""The permissions of one token: decides whether its rules allow an access.

An exact rule beats every prefix rule, and a longer prefix beats a shorter one. Among rules for the
same name, the order of precedence is deny, write, list, read. If no rule matches, the default
policy decides, but it never grants `acl` or the secrets of releases.

Rules tell upper from lower case, but the names of services, nodes and prepared queries do not. So a
rule that withholds write on such a name also withholds it for the other spellings, unless a rule
that is at least as specific allows that spelling.

Beside "read", "list" and "write", there are three derived accesses:

- "write-tree" needs write on every key that could be below a prefix.
- "read-secret" needs read on the key, and `secrets = "read"` in the most specific rule that has
  this attribute.
- "read-all" needs read on every name of a resource. It is for callers that cannot filter.
"""

import math
from collections.abc import Hashable, Iterable, Iterator
from typing import Final, override

from registry.acl.rules import OPERATOR_PARTS, UNNAMED, AclRule
from registry.characters import fold
from registry.enums import Access, DefaultPolicy, Resource
from registry.errors import Decision, Permission, PermissionDenied
from registry.values.sizes.limits import shortened

__all__ = [
    "ACCESSES",
    "ALL_PERMISSIONS",
    "NO_PERMISSIONS",
    "READ_ALL",
    "CommonPermissions",
    "Decision",
    "Permission",
    "Permissions",
]

READ_ALL: Final = "read-all"

_READ_WRITE: Final[tuple[Access, ...]] = ("read", "write")

#: Resource -> the kinds of access that can be requested for it.
ACCESSES: Final[dict[Resource, tuple[Access, ...]]] = {
    "key": ("read", "list", "write", "write-tree", "read-secret"),
    **dict.fromkeys(("service", "node", "session", "event", "query", "agent"), _READ_WRITE),
    **dict.fromkeys(("intention", "operator", "keyring", "acl", *OPERATOR_PARTS), _READ_WRITE),
}

#: Maps the level of a rule to the accesses that it allows. If two rules have the same name, the
#: level that is listed later here wins.
_ALLOWED: Final = {
    "read": ("read",),
    "list": ("read", "list"),
    "write": ("read", "list", "write", "write-tree"),
    "deny": (),
}
_RANK: Final = {level: rank for rank, level in enumerate(_ALLOWED)}

#: The resources for which `DB` and `db` name the same record.
_CASELESS: Final[tuple[Resource, ...]] = ("service", "node", "query")


class _RuleTable:
    __slots__ = ("_exact", "_lengths", "_prefixes", "everywhere", "rules")

    def __init__(self, rules: list[AclRule]) -> None:
        self.rules = rules
        self._exact = {rule.name: rule for rule in rules if not rule.prefix}
        self._prefixes = {rule.name: rule for rule in rules if rule.prefix}
        self._lengths = sorted(set(map(len, self._prefixes)), reverse=True)
        #: The accesses that all of these rules allow.
        self.everywhere = set(_ALLOWED["write"]).intersection(*(_ALLOWED[r.access] for r in rules))

    def find(self, name: str) -> AclRule | None:
        return self._exact.get(name) or self.longest_prefix(name)

    def longest_prefix(self, name: str) -> AclRule | None:
        for length in self._lengths:
            if rule := self._prefixes.get(name[:length]):
                return rule
        return None

    def denies_below(self, prefix: bytes, access: Access) -> bool:
        """Whether a rule whose name starts with `prefix` does not allow the access."""
        if access in self.everywhere:
            return False
        return not prefix or any(
            access not in _ALLOWED[rule.access] and rule.name.encode().startswith(prefix)
            for rule in self.rules
        )

    def find_for_tree(self, prefix: str) -> AclRule | None:
        """Return the rule that decides whether all keys below `prefix` may be written.

        This is any rule below the prefix that forbids writing. If there is none, it is the longest
        prefix rule that matches.
        """
        # Bytes are compared, because a prefix may end in the middle of a character.
        start = prefix.encode("utf-8", "surrogateescape")
        for rule in self.rules:
            if rule.access != "write" and rule.name.encode().startswith(start):
                return rule
        return self.longest_prefix(prefix)


class _CaselessTable(_RuleTable):
    """The rules for a resource whose names ignore case."""

    __slots__ = ("_withholding", "_written")

    def __init__(self, rules: list[AclRule]) -> None:
        super().__init__(rules)
        #: A rule that withholds write, with its name in lower case -> the rule as it was written.
        self._written = {
            rule._replace(name=_caseless(rule.name)): rule
            for rule in rules
            if rule.access != "write"
        }
        self._withholding = _RuleTable(list(self._written))

    def find_for_write(self, name: str) -> AclRule | None:
        rule = self.find(name)
        if rule is None or rule.access == "write":
            other = self._withholding.find(_caseless(name))
            if other and (rule is None or _specificity(other) > _specificity(rule)):
                return self._written[other]
        return rule


def _caseless(name: str) -> str:
    # The lower case of a sigma depends on the next letter, which a prefix does not have.
    return fold(name).replace("\N{GREEK SMALL LETTER FINAL SIGMA}", "\N{GREEK SMALL LETTER SIGMA}")


def _specificity(rule: AclRule) -> float:
    return len(_caseless(rule.name)) if rule.prefix else math.inf


_NO_RULES: Final = _RuleTable([])


class Permissions:
    """Decides what one token may do. Instances are immutable.

    `rules` has the winning rule for each name and prefix. The package's docstring says which method
    to use. Among the methods, only `validate` calls `allows`, so a subclass can override `allows`
    to record which permissions are really used.
    """

    __slots__ = ("_tables", "accessor", "default_policy", "rules")

    def __init__(
        self,
        rules: Iterable[AclRule] = (),
        default_policy: DefaultPolicy = "deny",
        accessor: str = "",
    ) -> None:
        self.accessor = accessor
        self.default_policy = default_policy
        self.rules = _merged(rules)
        by_resource: dict[str, list[AclRule]] = {}
        # Explicit rules come last, so that they override the implied rules.
        for rule in (*_implied_intentions(self.rules), *self.rules):
            by_resource.setdefault(rule.resource, []).append(rule)
        self._tables = {
            resource: _CaselessTable(found) if resource in _CASELESS else _RuleTable(found)
            for resource, found in by_resource.items()
        }
        if "operator" in self._tables:
            self._tables = dict.fromkeys(OPERATOR_PARTS, self._tables["operator"]) | self._tables

    @property
    def observes(self) -> bool:
        """Whether `acl.mode` is "observe". Use this only to display the mode, never to decide."""
        return False

    @property
    def enforced(self) -> Permissions:
        """The same permissions, but enforced even in observe mode."""
        return self

    @property
    def identity(self) -> Hashable:
        """Equal for tokens whose decisions are equal. None if a decision may not be reused.

        A subclass has none, because it records its decisions or has other rules than `rules`.
        """
        return (self.rules, self.default_policy) if type(self) is Permissions else None

    def record(self, used: Iterable[Permission]) -> None:
        """Record the use of permissions that were checked elsewhere.

        Does nothing here. `RecordingPermissions` overrides it.
        """

    def allows(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        return self._decide(resource, name, access)[0]

    def would_allow(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        """Like `allows`, but records no use. For permissions that are optional for the request."""
        return self._decide(resource, name, access)[0]

    def allows_all(self, resource: Resource, access: Access, prefix: bytes = b"") -> bool:
        """Whether the access is allowed for every name that could have this prefix."""
        if resource == "key" and access == "read-secret":
            return self._covers("key", "read", prefix) and self._covers("secret", "read", prefix)
        return self._covers(resource, access, prefix)

    def hides_some(self, resource: Resource, prefix: bytes = b"") -> bool:
        """Whether reading is denied for some name with this prefix."""
        return not all(self._readable_below(resource, prefix))

    def hides_all(self, resource: Resource, prefix: bytes = b"") -> bool:
        """Whether reading is denied for each name with this prefix."""
        return not any(self._readable_below(resource, prefix))

    def _readable_below(self, resource: Resource, prefix: bytes) -> Iterator[bool]:
        """Yield True or False for each group of names below `prefix`: may they be read?

        The first value is for the names that no more specific rule covers. One value follows for
        each rule below the prefix.
        """
        yield self._decide(resource, prefix + b"\0", "read")[0]
        for rule in self._tables.get(resource, _NO_RULES).rules:
            if rule.name.encode().startswith(prefix):
                yield rule.access != "deny"

    def validate(self, resource: Resource, name: str | bytes, access: Access) -> None:
        """Raise `PermissionDenied` unless the access is allowed."""
        if not self.allows(resource, name, access):
            text = name if isinstance(name, str) else name.decode("utf-8", "surrogateescape")
            raise PermissionDenied(decision=self.explain(Permission(resource, text, access)))

    def explain(self, permission: Permission) -> Decision:
        """The decision about `permission`, with the rule that made it."""
        allowed, rule = self._decide(*permission)
        if rule is None:
            return Decision(permission, allowed, self.accessor, "", "")
        text = rule._replace(name=shortened(rule.name)).text  # a request may ask for it many times
        return Decision(permission, allowed, self.accessor, text, rule.policy)

    def _decide(
        self, resource: Resource, name: str | bytes, access: Access
    ) -> tuple[bool, AclRule | None]:
        if isinstance(name, bytes):
            name = name.decode("utf-8", "surrogateescape")
        if access == "read-secret" and resource == "key":
            readable, rule = self._decide("key", name, "read")
            return self._decide("secret", name, "read") if readable else (False, rule)
        if access == READ_ALL:
            return self._covers(resource, "read"), None
        table = self._tables.get(resource, _NO_RULES)
        if access == "write-tree":
            rule = table.find_for_tree(name)
        elif access == "write" and isinstance(table, _CaselessTable):
            rule = table.find_for_write(name)
        else:
            rule = table.find("" if resource in UNNAMED else name)
        if rule is None:
            return self._default(resource, access), None
        return access in _ALLOWED[rule.access], rule

    def _covers(self, resource: Resource, access: Access, prefix: bytes = b"") -> bool:
        if resource in UNNAMED:
            return self._decide(resource, "", access)[0]
        table = self._tables.get(resource, _NO_RULES)
        if table.denies_below(prefix, access):
            return False
        rule = table.longest_prefix(prefix.decode("utf-8", "surrogateescape"))
        return self._default(resource, access) if rule is None else access in _ALLOWED[rule.access]

    def _default(self, resource: Resource, access: Access) -> bool:
        is_open = self.default_policy == "allow" and resource != "acl"
        return is_open and access in ACCESSES.get(resource, ())


class _AllPermissions(Permissions):
    __slots__ = ()

    @property
    @override
    def identity(self) -> Hashable:
        return self

    @override
    def allows_all(self, resource: Resource, access: Access, prefix: bytes = b"") -> bool:
        return True

    @override
    def _decide(
        self, resource: Resource, name: str | bytes, access: Access
    ) -> tuple[bool, AclRule | None]:
        return True, None


class CommonPermissions(Permissions):
    """Allows what both `first` and `second` allow."""

    __slots__ = ("_parts",)

    def __init__(self, first: Permissions, second: Permissions) -> None:
        super().__init__(accessor=first.accessor or second.accessor)
        self._parts = first, second

    @override
    def allows(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        return all(part.allows(resource, name, access) for part in self._parts)

    @override
    def allows_all(self, resource: Resource, access: Access, prefix: bytes = b"") -> bool:
        return all(part.allows_all(resource, access, prefix) for part in self._parts)

    @override
    def would_allow(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        return all(part.would_allow(resource, name, access) for part in self._parts)

    @override
    def hides_some(self, resource: Resource, prefix: bytes = b"") -> bool:
        return any(part.hides_some(resource, prefix) for part in self._parts)

    @override
    def hides_all(self, resource: Resource, prefix: bytes = b"") -> bool:
        """Whether one of the two parts hides all names below the prefix.

        Returns False if only both parts together hide all names.
        """
        return any(part.hides_all(resource, prefix) for part in self._parts)

    @override
    def explain(self, permission: Permission) -> Decision:
        first, second = (part.explain(permission) for part in self._parts)
        return second if first.allowed else first

    @property
    @override
    def observes(self) -> bool:
        return any(part.observes for part in self._parts)

    @property
    @override
    def enforced(self) -> Permissions:
        if not self.observes:
            return self
        return CommonPermissions(*(part.enforced for part in self._parts))


def _merged(rules: Iterable[AclRule]) -> tuple[AclRule, ...]:
    winners: dict[tuple[str, str, bool], AclRule] = {}
    for rule in rules:
        if _RANK[rule.access] > _RANK[winners.setdefault(rule[:3], rule).access]:
            winners[rule[:3]] = rule
    return tuple(winners.values())


def _implied_intentions(rules: tuple[AclRule, ...]) -> list[AclRule]:
    """Derive intention rules: a token that may read a service may also read its intentions."""
    return [
        rule._replace(resource="intention", access="deny" if rule.access == "deny" else "read")
        for rule in rules
        if rule.resource == "service"
    ]


#: The permissions of a server's own tasks, and of each request while access control is off.
ALL_PERMISSIONS: Final[Permissions] = _AllPermissions(default_policy="allow")
NO_PERMISSIONS: Final = Permissions()
