"""Tells a client agent what a token may do, so that it can guard its own endpoints.

A client agent reads a token by its secret, fetches the policies and roles that it links, and
evaluates their rules. Versions differ in what they know: node identities, templated policies, the
rules of legacy tokens. So the token that the agent gets links one *effective policy*, with the
merged rules that `/v1/acl/explain` shows to that token. Each version then decides as the servers
do, a token learns nothing that the API would not tell it, and the bridge needs no permissions.

The id of an effective policy is the hash of its rules. So a cached one is never out of date: when
the rules change, the old id is denied, and the agent reads the token again. The same happens to the
ids of real policies and roles, which an agent has cached from Consul's servers.
"""

import hashlib
import uuid
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import msgspec

from registry.values.text.hcl import quote_hcl

from .. import codec
from .call import Call, CallError, Methods

methods = Methods()

POLICY_NAME: Final = "effective-rules"

#: The fields of a token that give no permissions.
_TOKEN_FIELDS: Final = (
    *("AccessorID", "SecretID", "Description", "Local", "AuthMethod"),
    *("ExpirationTime", "CreateTime", "Hash", "CreateIndex", "ModifyIndex"),
)

#: The ACL resources whose rules name something, such as a key. For each: the list that holds its
#: rules in a legacy policy, and the field of a rule that holds the name.
_NAMED: Final = {
    "agent": ("Agents", "Node"),
    "event": ("Events", "Event"),
    "key": ("Keys", "Prefix"),
    "node": ("Nodes", "Name"),
    "query": ("PreparedQueries", "Prefix"),
    "service": ("Services", "Name"),
    "session": ("Sessions", "Node"),
}
#: The ACL resources whose rules have no name, as in `operator = "read"`. An agent ignores resources
#: that it does not know.
_UNNAMED: Final = ("acl", "keyring", "operator", "mesh", "peering")

#: Each exact rule expands to 257 legacy rules. In legacy mode, a token with more exact rules than
#: this gets no permissions.
_LEGACY_EXACT_MAX: Final = 32
_LEGACY_TTL_NS: Final = 30 * 10**9


class _Rule(msgspec.Struct, frozen=True, rename="pascal"):
    resource: str
    name: str
    prefix: bool
    access: str


class _Explanation(msgspec.Struct, frozen=True, rename="pascal"):
    default_policy: str
    rules: list[_Rule]


class _Policy(NamedTuple):
    rules: str
    hash: bytes

    @property
    def link(self) -> dict[str, str]:
        return {"ID": str(uuid.UUID(bytes=self.hash[:16])), "Name": POLICY_NAME}


def is_resolving(call: Call) -> bool:
    """Whether an agent may be sending this `ACL.TokenRead` to resolve a token for itself.

    A user's request for `/v1/acl/token/self?stale` looks the same.
    """
    is_plain = not call.argument("MinQueryIndex", int) and not call.argument("Expanded", bool)
    return is_plain and call.text("TokenIDType") == "secret" and call.argument("AllowStale", bool)


async def with_effective_policy(call: Call, token: dict[str, Any]) -> dict[str, Any]:
    policy = await _effective_policy(call)
    links = [policy.link] if policy.rules else None
    return {**{name: token.get(name) for name in _TOKEN_FIELDS}, "Policies": links}


@methods.add("ACL.PolicyResolve")
async def resolve_policies(call: Call) -> Any:
    try:
        policy = await _effective_policy(call)
    except CallError as error:
        # Report a denial. After any other error, the agent would cache forever that the policy is
        # missing.
        raise CallError(f"Permission denied: {error}") from None
    if set(call.argument("PolicyIDs", list[str])) - {policy.link["ID"]}:
        raise _changed()
    return {"Policies": [{**policy.link, "Rules": policy.rules, "Hash": policy.hash}]}


@methods.add("ACL.RoleResolve")
async def resolve_roles(call: Call) -> Any:
    raise _changed()


def _changed() -> CallError:
    return CallError("Permission denied: the token's rules have changed, so read it again")


async def _explanation(call: Call) -> _Explanation:
    reply = await call.send("POST", "/v1/acl/explain", body={})
    return msgspec.json.decode(reply.response.body, type=_Explanation)


async def _effective_policy(call: Call) -> _Policy:
    text = "\n".join(sorted(_lines((await _explanation(call)).rules)))
    return _Policy(text, hashlib.sha256(codec.as_bytes(text)).digest())


def _lines(rules: list[_Rule]) -> Iterator[str]:
    intentions = {(r.name, r.prefix): r.access for r in rules if r.resource == "intention"}
    for rule in rules:
        if rule.resource in _UNNAMED:
            yield f'{rule.resource} = "{rule.access}"'
        elif rule.resource in _NAMED:
            word = rule.resource + "_prefix" * rule.prefix
            body = f'policy = "{rule.access}"'
            if rule.resource == "service" and (access := intentions.get((rule.name, rule.prefix))):
                body += f', intentions = "{access}"'
            yield f"{word} {quote_hcl(rule.name)} {{ {body} }}"


@methods.add("ACL.GetPolicy")
async def legacy_policy(call: Call) -> Any:
    """Return a token's rules as a legacy policy.

    Agents up to 1.10 call this until the servers' gossip tags show support for the new ACLs.
    """
    # The agent's call names the primary datacenter, but the agent needs the rules for its own
    # datacenter.
    found = await _explanation(call.having(Token=call.text("ACL"), Datacenter="", AllowStale=True))
    if sum(not r.prefix and r.resource in _NAMED for r in found.rules) > _LEGACY_EXACT_MAX:
        return {"Parent": "deny", "TTL": _LEGACY_TTL_NS}
    policy: dict[str, Any] = {
        rule.resource.capitalize(): rule.access
        for rule in found.rules
        if rule.resource in ("keyring", "operator")
    }
    default = "write" if found.default_policy == "allow" else "deny"
    for resource, (field, name) in _NAMED.items():
        levels = _as_prefixes([rule for rule in found.rules if rule.resource == resource], default)
        policy[field] = [{name: prefix, "Policy": level} for prefix, level in levels.items()]
    return {"Parent": found.default_policy, "Policy": policy, "TTL": _LEGACY_TTL_NS}


def _as_prefixes(rules: list[_Rule], default: str) -> dict[bytes, str]:
    """Convert rules to {prefix: access}, because legacy policies have only prefix rules.

    An exact rule becomes a prefix rule, plus a rule that undoes it for each possible next byte.
    """
    prefixes = {rule.name.encode(): rule.access for rule in rules if rule.prefix}
    levels = dict(prefixes)
    for name, access in sorted((r.name.encode(), r.access) for r in rules if not r.prefix):
        covering = max((each for each in prefixes if name.startswith(each)), key=len, default=None)
        below = default if covering is None else prefixes[covering]
        levels[name] = access
        for byte in range(256):
            levels.setdefault(name + bytes([byte]), below)
    return levels
