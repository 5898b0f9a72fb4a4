"""The commands and queries of tokens.

Queries have no clock. They return an expired token until the leader has deleted it, so the caller
checks `Token.is_expired`.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.acl.templates import SERVICE_TEMPLATE
from registry.characters import fold
from registry.errors import Rejected
from registry.features.acl.state.validation import (
    identities_error,
    links_error,
    lookup_error,
    size_refusal,
    with_merged_identities,
)
from registry.state.acl.tables import (
    LINKS_TOPIC,
    LOGIN_NAMES_LEVEL,
    POLICIES,
    ROLES,
    TOKENS,
    TOKENS_TOPIC,
    AclCommand,
    AclQuery,
    InternalAclCommand,
    TokenMaker,
    accessor_topic,
    acl_index,
    each_with_current_links,
    find_token,
    first_to_expire,
    link_topics,
    remove_token,
    save_token,
    secret_topic,
    token_with_secret,
    with_current_links,
)
from registry.state.base import Refused, Transaction
from registry.state.level import state_level
from registry.state.lists.kept import pieces_of
from registry.state.lists.pages import Pages, encode, page_decoder
from registry.state.lists.query import PagedList, shared_pages
from registry.state.lists.sources import Converted
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.acl import ANONYMOUS_ACCESSOR, HIDDEN, AclRole, Policy, Token
from registry.values.text.durations import MILLISECOND, SECOND, format_duration
from registry.values.text.quote import quote
from registry.values.text.uuids import strict_uuid_error

LIFETIME_NS_MIN: Final = 60 * SECOND
LIFETIME_NS_MAX: Final = 2**63 - 1  # the maximum of Go's `time.Duration`

RESERVED_PREFIX: Final = ANONYMOUS_ACCESSOR[:-2]

#: The most expired tokens that one command deletes, so that it takes only a few milliseconds.
_PURGED_MAX: Final = 64

#: From this feature level, a new token can take the ids of an expired token.
_FREE_IDS_LEVEL: Final = 6


class CreateToken(TokenMaker[Token], tag="acl-token-create", frozen=True, kw_only=True):
    """Create a token. The leader generates the accessor and the secret if they are not given."""

    token: Token
    ttl_ns: int = 0

    rpc_name = "ACL.TokenSet"
    timer = "acl.token.upsert"

    @override
    def is_global(self, reader: Reader) -> bool:
        return not self.token.local

    @override
    def creates_local_token(self) -> bool:
        return self.token.local

    @override
    def apply(self, tx: Transaction) -> Token | Refused:
        token = self.completed(self.token)
        free_expired_ids(tx, token.accessor_id, token.secret_id)
        if error := ids_error(tx, token) or self._expiry_error():
            return Refused(error)
        if token.auth_method:
            return Refused("AuthMethod field is disallowed outside of Login")
        if self.ttl_ns:
            token = replace(token, expires_ms=self.now_ms + self.ttl_ns // MILLISECOND)
        return _save_valid(tx, token)

    def _expiry_error(self) -> str | None:
        expires_ms = self.token.expires_ms
        if self.ttl_ns < 0:
            return f"Token Expiration TTL '{format_duration(self.ttl_ns)}' should be > 0"
        if self.ttl_ns and expires_ms:
            return "Token Expiration TTL and Expiration Time cannot both be set"
        left_ns = self.ttl_ns or (expires_ms - self.now_ms) * MILLISECOND
        if not (self.ttl_ns or expires_ms) or LIFETIME_NS_MIN <= left_ns <= LIFETIME_NS_MAX:
            return None
        if left_ns < 0:
            return "ExpirationTime cannot be before CreateTime"
        is_short = left_ns < LIFETIME_NS_MIN
        side, limit_ns = ("less", LIFETIME_NS_MIN) if is_short else ("more", LIFETIME_NS_MAX)
        return (
            f"ExpirationTime cannot be {side} than {format_duration(limit_ns)} in the future "
            f"(was {format_duration(left_ns)})"
        )


def _accessor_error(accessor: str) -> str | None:
    error = lookup_error("token", accessor)
    return error and f"Failed acl token lookup by accessor: {error}"


def free_expired_ids(tx: Transaction, *ids: str) -> None:
    """Delete the expired tokens that have one of these ids, so that a new token can take it.

    The leader may keep an expired token for a day (`ExpiryTimer`), although no query shows it.
    """
    if state_level(tx) < _FREE_IDS_LEVEL:
        return
    for value in ids:
        if strict_uuid_error(value):
            continue
        for token in (find_token(tx, value), token_with_secret(tx, value)):
            if token is not None and token.is_expired(tx.now_ms):
                remove_token(tx, token.accessor_id)


def ids_error(reader: Reader, token: Token) -> str | None:
    if error := _accessor_error(token.accessor_id):
        return error
    for field, value in (("AccessorID", token.accessor_id), ("SecretID", token.secret_id)):
        if strict_uuid_error(value):
            return f"Invalid Token: {field} is not a valid UUID"
        if find_token(reader, value) or token_with_secret(reader, value):
            return f"Invalid Token: {field} is already in use"
        if value.startswith(RESERVED_PREFIX):
            return f'Invalid Token: UUIDs with the prefix "{RESERVED_PREFIX}" are reserved'
    if fold(token.accessor_id) == fold(token.secret_id):
        return "Invalid Token: SecretID must differ from AccessorID, which appears in logs"
    return None


def _save_valid(tx: Transaction, token: Token) -> Token | Refused:
    error = (
        links_error(tx, POLICIES, token.policies)
        or links_error(tx, ROLES, token.roles)
        or identities_error(token)
    )
    if error:
        return Refused(error)
    if token.rules or token.legacy_type:
        return Refused("Rules cannot be specified for this token")
    token = with_current_links(tx, with_merged_identities(token))
    return size_refusal(token) or save_token(tx, token)


def _is_local(reader: Reader, accessor: str) -> bool:
    token = find_token(reader, accessor)
    return token is not None and token.local


class UpdateToken(AclCommand[Token], tag="acl-token-update", frozen=True, kw_only=True):
    """Replace the description and the permissions of a token. A legacy token loses its rules."""

    token: Token
    ttl_ns: int = 0

    rpc_name = "ACL.TokenSet"
    timer = "acl.token.upsert"

    @override
    def is_global(self, reader: Reader) -> bool:
        return not (self.token.local or _is_local(reader, self.token.accessor_id))

    @override
    def apply(self, tx: Transaction) -> Token | Refused:
        token = self.token
        accessor = self.token.accessor_id
        known = find_token(tx, accessor)
        if known is None or known.is_expired(tx.now_ms):
            return Refused(_accessor_error(accessor) or f"Cannot find token {quote(accessor)}")
        if token.secret_id not in ("", known.secret_id):
            return Refused("Changing a tokens SecretID is not permitted")
        if token.local != known.local:
            return Refused(f"cannot toggle local mode of {accessor}")
        if token.auth_method not in ("", known.auth_method):
            return Refused(f"Cannot change AuthMethod of {accessor}")
        if self.ttl_ns or token.expires_ms not in (0, known.expires_ms):
            return Refused(f"Cannot change expiration time of {accessor}")
        if known.auth_method and state_level(tx) >= LOGIN_NAMES_LEVEL:
            if token.name not in ("", known.name):
                return Refused(f"Cannot change Name of {accessor}: it shows who has logged in")
            token = replace(token, name=known.name)
        fixed = (
            "accessor_id",
            "secret_id",
            "auth_method",
            "subject",
            "expires_ms",
            "expires_zone_s",
            "created_ms",
            "time_details",
        )
        return _save_valid(tx, replace(token, **{name: getattr(known, name) for name in fixed}))


class CloneToken(TokenMaker[Token], tag="acl-token-clone", frozen=True, kw_only=True):
    """Create a token with the permissions and the expiry of another."""

    accessor: str
    description: str = ""

    rpc_name = "ACL.TokenClone"
    timer = "acl.token.clone"

    @override
    def is_global(self, reader: Reader) -> bool:
        return not _is_local(reader, self.accessor)

    @override
    def apply(self, tx: Transaction) -> Token | Refused:
        known = find_token(tx, self.accessor)
        if known is None or known.is_expired(tx.now_ms):
            return Refused("ACL not found", "forbidden")
        if known.auth_method:
            return Refused("Cannot clone a token created from an auth method")
        if known.rules:
            return Refused("Cannot clone a legacy ACL with this endpoint")
        copy = replace(known, accessor_id="", secret_id="", legacy_type="")
        copy = replace(copy, consul_hash=b"", time_details=None)
        copy = replace(copy, description=self.description or known.description)
        return _save_valid(tx, with_current_links(tx, self.completed(copy)))


class DeleteToken(AclCommand[None], tag="acl-token-delete", frozen=True, kw_only=True):
    """Delete a token, if it exists."""

    accessor: str

    rpc_name = "ACL.TokenDelete"
    timer = "acl.token.delete"

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        super().authorize(permissions, reader)
        if fold(self.accessor) == fold(permissions.accessor):
            raise Rejected("Deletion of the request's authorization token is not permitted")

    @override
    def is_global(self, reader: Reader) -> bool:
        return not _is_local(reader, self.accessor)

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        if strict_uuid_error(self.accessor):
            return Refused("Accessor ID is missing or an invalid UUID")
        if self.accessor == ANONYMOUS_ACCESSOR:
            return Refused("Delete operation not permitted on the anonymous token")
        remove_token(tx, self.accessor)
        return None


class DeleteExpiredTokens(
    InternalAclCommand[None], tag="acl-token-reap", frozen=True, kw_only=True
):
    """Delete some expired tokens, the oldest first."""

    @override
    def apply(self, tx: Transaction) -> None:
        for _ in range(_PURGED_MAX):
            token = first_to_expire(tx)
            if token is None or not token.is_expired(tx.now_ms):
                return
            remove_token(tx, token.accessor_id)


def _shown(permissions: Permissions, token: Token) -> Token:
    return token if permissions.allows("acl", "", "write") else replace(token, secret_id=HIDDEN)


class GetToken(AclQuery[Token | Refused | None], tag="acl-token", frozen=True, kw_only=True):
    """Returns the token with this accessor, or None. Seeing its secret needs acl write."""

    uses_subject_index = True
    reads_tokens = True
    finds_replica = True

    accessor: str

    @override
    def visible(
        self, permissions: Permissions, value: Token | Refused | None
    ) -> Token | Refused | None:
        return _shown(permissions, value) if isinstance(value, Token) else value

    @override
    def run(self, reader: Reader) -> tuple[int, Token | Refused | None]:
        if error := lookup_error("token", self.accessor):
            return acl_index(reader), Refused(error)
        token = find_token(reader, self.accessor)
        return acl_index(reader), token and with_current_links(reader, token)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (accessor_topic(self.accessor), *link_topics(find_token(reader, self.accessor)))


class ExpandedToken(msgspec.Struct, frozen=True):
    """A token, its roles, and all policies that the token or the roles link to."""

    token: Token
    roles: tuple[AclRole, ...]
    policies: tuple[Policy, ...]
    default_policy: str = ""  # the answering server's setting


class GetExpandedToken(
    AclQuery[ExpandedToken | Refused | None], tag="acl-token-expanded", frozen=True, kw_only=True
):
    """Like `GetToken`, with the linked objects."""

    reads_tokens = True
    finds_replica = True

    accessor: str

    @override
    def visible(
        self, permissions: Permissions, value: ExpandedToken | Refused | None
    ) -> ExpandedToken | Refused | None:
        if not isinstance(value, ExpandedToken):
            return value
        token = _shown(permissions, value.token)
        return replace(value, token=token, default_policy=permissions.default_policy)

    @override
    def is_local(self, value: object) -> bool:
        return isinstance(value, ExpandedToken) and value.token.local

    @override
    def run(self, reader: Reader) -> tuple[int, ExpandedToken | Refused | None]:
        index, token = GetToken(accessor=self.accessor).run(reader)
        if not isinstance(token, Token):
            return index, token
        roles = tuple(
            replace(role, policies=POLICIES.current(reader, role.policies))
            for role in ROLES.linked(reader, token.roles)
        )
        links = dict.fromkeys(chain(token.policies, *(role.policies for role in roles)))
        return index, ExpandedToken(token, roles, tuple(POLICIES.linked(reader, tuple(links))))


class GetOwnToken(AclQuery[Token | None], tag="acl-token-self", frozen=True, kw_only=True):
    """Returns the token with this secret, or None."""

    uses_subject_index = True
    reads_tokens = True
    finds_replica = True
    ignores_token = True

    secret: str

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        """Allow every caller: knowing the secret proves the right to see the token."""

    @override
    def run(self, reader: Reader) -> tuple[int, Token | None]:
        token = token_with_secret(reader, self.secret)
        return acl_index(reader), token and with_current_links(reader, token)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (secret_topic(self.secret), *link_topics(token_with_secret(reader, self.secret)))


class ListTokens(
    AclQuery[list[Token]], PagedList[Token], tag="acl-tokens", frozen=True, kw_only=True
):
    """Lists the tokens that have not expired at `at_ms` and match all the filters that are set.

    They are in the order of their accessors. Only a caller with acl write sees the secrets.
    """

    uses_subject_index = True
    reads_tokens = True
    waits_for = (TOKENS_TOPIC, LINKS_TOPIC)

    at_ms: int = 0
    policy: str = ""
    role: str = ""
    auth_method: str = ""
    service: str = ""

    @override
    def visible(self, permissions: Permissions, value: list[Token]) -> list[Token]:
        return [_shown(permissions, token) for token in value]

    @override
    def reads_all(self, permissions: Permissions) -> bool:
        return permissions.allows("acl", "", "write")

    @override
    def fits(self) -> Callable[[Token], bool] | None:
        policy, role, method = map(fold, (self.policy, self.role, self.auth_method))
        if not (policy or role or method or self.service):
            return None
        return lambda token: (
            (not policy or any(link.id == policy for link in token.policies))
            and (not role or any(link.id == role for link in token.roles))
            and (not method or fold(token.auth_method) == method)
            and (not self.service or self.service in _service_names(token))
        )

    @override
    def pages_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Pages[Token]]:
        pieces = pieces_of(reader, Converted.of(TOKENS, Token, each_with_current_links))
        if (first := first_to_expire(reader)) and first.is_expired(self.at_ms):
            pieces = _unexpired(shared_pages(reader, page_decoder(Token), ()), pieces, self.at_ms)
        # Without the time, which differs in each request, the selections can be reused.
        return acl_index(reader), replace(self, at_ms=0).select(permissions, reader, pieces)


def _unexpired(pages: Pages[Token], pieces: Iterator[bytes], at_ms: int) -> Iterator[bytes]:
    """Yield the pages without expired tokens. A page is filtered again only after an expiry."""

    def without_expired(tokens: list[Token]) -> bytes:
        left = [token for token in tokens if not token.is_expired(at_ms)]
        return encode(left) if left else b""

    for piece in pieces:
        times = pages.result(piece, _expiry_times, _expiry_times, lambda it: 40 * len(it))
        if not (count := bisect_right(times, at_ms)):
            yield piece
        elif left := pages.result(piece, (_unexpired, count), without_expired, len):
            yield left


def _expiry_times(tokens: list[Token]) -> list[int]:
    return sorted(token.expires_ms for token in tokens if token.expires_ms > 0)


def _service_names(token: Token) -> list[str]:
    templated = (one for one in token.templated_policies if one.template_name == SERVICE_TEMPLATE)
    return [
        *(one.service_name for one in token.service_identities),
        *(one.variable for one in templated),
    ]
