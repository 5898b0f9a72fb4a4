"""Collects a token's rule texts in a `Grant`, and turns a grant into permissions."""

import hashlib
from collections.abc import Iterator
from functools import cache, partial
from typing import Annotated, Final, Literal, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.acl.rules import AclRule, parse_rules
from registry.acl.templates import rendered_policies
from registry.characters import fold
from registry.enums import DefaultPolicy, OpenEnum
from registry.errors import InvalidRules
from registry.state.acl.tables import PERMISSIONS_TOPIC as PERMISSIONS_TOPIC
from registry.state.acl.tables import (
    POLICIES,
    ROLES,
    AclQuery,
    accessor_topic,
    acl_index,
    find_token,
    token_with_secret,
)
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.acl import ANONYMOUS_ACCESSOR, ANONYMOUS_SECRET, AclRole, Token

#: The maximum number of tokens in one `OutdatedGrants` query.
PROOFS_MAX: Final = 8192


class RuleText(msgspec.Struct, frozen=True, omit_defaults=True):
    """The rules of one policy or identity."""

    name: str
    rules: str
    datacenters: tuple[str, ...] = ()  # where the rules apply; empty = everywhere
    legacy: bool = False


class Grant(msgspec.Struct, frozen=True, omit_defaults=True):
    """Everything needed to compute a token's permissions, without the token's secret."""

    accessor: str
    expires_ms: int = 0  # 0 = never
    texts: tuple[RuleText, ...] = ()
    local: bool = False
    has_roles: bool = False
    #: Replaces the default policy if the token could not be looked up.
    down_policy: OpenEnum[Literal["", "allow", "deny"]] = ""
    denies_by_default: bool = False  # tells an agent the default policy of the answering server

    def is_expired(self, now_ms: float) -> bool:
        return 0 < self.expires_ms <= now_ms


def grant_of(reader: Reader, secret: str) -> Grant | None:
    """Return the rules of the token with this secret, or None. "" is the anonymous token.

    The state has no clock, so the caller checks `Grant.is_expired`.
    """
    secret = secret or ANONYMOUS_SECRET
    if (token := token_with_secret(reader, secret)) is not None:
        return grant_of_token(reader, token)
    return Grant(ANONYMOUS_ACCESSOR) if secret == ANONYMOUS_SECRET else None


def grant_of_token(reader: Reader, token: Token) -> Grant:
    holders: list[Token | AclRole] = [token, *ROLES.linked(reader, token.roles)]
    texts = [text for holder in holders for text in _texts_of(reader, holder)]
    if token.rules and token.legacy_type == "client":
        texts.append(RuleText("legacy token", token.rules, legacy=True))
    distinct = tuple(dict.fromkeys(texts))
    return Grant(token.accessor_id, token.expires_ms, distinct, token.local, bool(token.roles))


def permissions_of(grant: Grant, default_policy: DefaultPolicy, datacenter: str) -> Permissions:
    """Parse a token's rule texts, and return the permissions that they give in `datacenter`."""
    rules: list[AclRule] = []
    try:
        for text in grant.texts:
            if not text.datacenters or datacenter in map(fold, text.datacenters):
                rules += parse_rules(text.rules, text.name, legacy=text.legacy)
    except InvalidRules:
        # Another version stored rules that we cannot parse. They may deny something, so deny
        # everything.
        return Permissions(accessor=grant.accessor)
    return Permissions(rules, grant.down_policy or default_policy, grant.accessor)


def _texts_of(reader: Reader, holder: Token | AclRole) -> Iterator[RuleText]:
    for policy in POLICIES.linked(reader, holder.policies):
        yield RuleText(policy.name, policy.rules, policy.datacenters)
    for rendered in rendered_policies(holder):
        yield RuleText(*rendered)


class ResolveToken(AclQuery[Grant | None], tag="acl-resolve", frozen=True):
    """Look up a token by its secret. Returns its `Grant`, or None if the secret is unknown."""

    is_rate_limited = False
    ignores_token = True

    secret: str

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        """Allow every caller: knowing a token's secret is enough to look it up."""

    @override
    def run(self, reader: Reader) -> tuple[int, Grant | None]:
        return acl_index(reader), grant_of(reader, self.secret)


def token_digest(token: str) -> bytes:
    """Hash a token, so that a file can refer to it without containing its secret."""
    return hashlib.sha256(b"views 1\n" + token.encode(errors="replace")).digest()


def proof_of(digest: bytes, grant: Grant) -> bytes:
    """Hash a token's digest together with its rules.

    An agent sends this hash to ask whether its stored copy is still current (`OutdatedGrants`).
    """
    encoded = msgspec.msgpack.encode(replace(grant, denies_by_default=False))
    return hashlib.sha256(digest + encoded).digest()


class OutdatedGrants(AclQuery[list[int]], tag="acl-outdated", frozen=True):
    """Find which of an agent's stored tokens were deleted, or have changed permissions.

    Returns their positions in `proofs`.
    """

    is_rate_limited = False
    ignores_token = True
    reads_tokens = True
    is_slow = True

    #: For each token, its accessor id and the result of `proof_of`.
    proofs: Annotated[tuple[tuple[str, bytes], ...], msgspec.Meta(max_length=PROOFS_MAX)]

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        """Allow every caller. Without a token's secret, the answer is always "outdated"."""

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (POLICIES.topic, ROLES.topic, *(accessor_topic(each) for each, _ in self.proofs))

    @override
    def run(self, reader: Reader) -> tuple[int, list[int]]:
        current = cache(partial(_proofs_now, reader))  # cached, as the query may repeat a token
        outdated = [at for at, (it, proof) in enumerate(self.proofs) if proof not in current(it)]
        return acl_index(reader), outdated


def _proofs_now(reader: Reader, accessor: str) -> list[bytes]:
    if accessor == ANONYMOUS_ACCESSOR:
        secrets = ["", ANONYMOUS_SECRET]
        grant = grant_of(reader, "")
    elif (token := find_token(reader, accessor)) is not None:
        secrets = [token.secret_id]
        grant = grant_of_token(reader, token)
    else:
        return []
    return [proof_of(token_digest(each), grant) for each in secrets] if grant else []
