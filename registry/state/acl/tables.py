"""The tables of tokens, policies and roles, and the base classes of their commands and queries.

    acl-tokens     accessor -> Token
    acl-secrets    SHA-256 of the secret -> accessor
    acl-expiry     time, accessor -> accessor
    acl-logins     auth method, locality, accessor -> accessor
    acl-policies   id -> Policy       acl-policies-names   name -> id
    acl-roles      id -> AclRole      acl-roles-names      name -> id

Row keys have ids and names in lower case. They never contain a secret, so error messages and the
timing of lookups cannot leak secrets. The change journal does not record these tables.
"""

import hashlib
import uuid
from collections.abc import Callable, Iterable, Iterator
from typing import ClassVar, Final, Self, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.characters import SPACES, fold
from registry.enums import EventAction
from registry.errors import PermissionDenied
from registry.state.acl.declarations import unfiltered
from registry.state.base import Command, Event, Query, Transaction, max_index
from registry.state.level import state_level
from registry.state.tables import Table
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader
from registry.values.acl import AclLink, AclRole, Policy, Token

#: From this feature level, records name a login by its token's name and subject.
LOGIN_NAMES_LEVEL: Final = 6

#: How many characters of a token's name a record keeps.
_NAME_MAX: Final = 128

#: Touched by each change of a token, policy or role.
PERMISSIONS_TOPIC: Final = table_topic("acl")

#: Touched when a policy or role is created, renamed or deleted. That changes how the tokens and
#: roles that refer to it are shown.
LINKS_TOPIC: Final = table_topic("acl-links")
TOKENS_TOPIC: Final = table_topic("acl-tokens")

#: The names under which the index of the last change is stored: for policies and roles, for global
#: tokens, and for local tokens.
RULES_INDEX: Final = "acl-rules"
TOKENS_INDEX: Final = "acl-tokens"
_LOCAL_TOKENS_INDEX: Final = "acl-local-tokens"

#: Decodes only the id and the name of a policy or role.
_decode_link = msgspec.msgpack.Decoder(AclLink).decode


class AclCommand[T = object](Command[T], frozen=True, kw_only=True):
    """Base class of the commands that change ACLs. They need `acl:write`."""

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("acl", "", "write")

    def is_global(self, reader: Reader) -> bool:
        """Whether a secondary datacenter must forward the command to the primary."""
        return False

    def creates_local_token(self) -> bool:
        """Whether the command creates a local token.

        A secondary datacenter allows that only with token replication.
        """
        return False


class GlobalCommand[T = object](AclCommand[T], frozen=True, kw_only=True):
    """An ACL change that secondary datacenters forward to the primary."""

    @override
    def is_global(self, reader: Reader) -> bool:
        return True


class TokenMaker[T = object](AclCommand[T], frozen=True, kw_only=True):
    """A command that may create a token. The leader chooses the ids."""

    new_accessor: str = ""
    new_secret: str = ""

    @override
    def stamped(self, now_ms: int) -> Self:
        accessor = str(uuid.uuid4())
        secret = str(uuid.uuid4())
        return replace(self, now_ms=now_ms, new_accessor=accessor, new_secret=secret)

    def completed(self, token: Token) -> Token:
        """Return the token with its creation time, and with generated ids where it had none."""
        accessor = token.accessor_id or self.new_accessor
        secret = token.secret_id or self.new_secret
        return replace(token, accessor_id=accessor, secret_id=secret, created_ms=self.now_ms)


class InternalAclCommand[T = object](AclCommand[T], frozen=True, kw_only=True):
    """A command that only the leader itself proposes. No token allows it."""

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        raise PermissionDenied


class AclQuery[T = object](Query[T], frozen=True, kw_only=True):
    """Base class of the queries that read ACLs. They need `acl:read`."""

    waits_for: ClassVar[tuple[Topic, ...]] = (PERMISSIONS_TOPIC,)
    #: Whether the query reads tokens. If so, a datacenter that does not replicate tokens must ask
    #: the primary datacenter.
    reads_tokens: ClassVar[bool] = False
    #: Whether the query looks up a single replicated object. If a secondary datacenter does not
    #: have the object, it asks the primary.
    finds_replica: ClassVar[bool] = False

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("acl", "", "read")

    visible = unfiltered

    def is_local(self, value: object) -> bool:
        """Whether the answer is a local object, which exists only in the answering datacenter."""
        return isinstance(value, Token) and value.local


def note_change(
    tx: Transaction, name: str, old: object, new: object, *, is_routine: bool = False
) -> None:
    """Record an event that an ACL object was created (`old` is None), changed or deleted."""
    action: EventAction = "created" if old is None else "deleted" if new is None else "changed"
    tx.events.append(Event("acl", action, name, is_routine=is_routine))


class _Pointer(msgspec.Struct, frozen=True, array_like=True):
    id: str


class NamedTable[Named: Policy | AclRole](Table[Named]):
    """Policies or roles, by id and by name."""

    __slots__ = ("names", "noun", "topic")

    def __init__(self, name: str, record: type[Named], noun: str, snapshot_type: str) -> None:
        super().__init__(name, record, snapshot_type)
        self.names = Table(f"{name}-names", _Pointer)
        self.noun = noun
        self.topic = table_topic(name)

    def topic_of(self, link: AclLink) -> Topic:
        """Return the topic that is touched whenever the linked policy or role changes."""
        return (self.noun, "id", fold(link.id)) if link.id else (self.noun, "name", fold(link.name))

    def link_topics(self, links: tuple[AclLink, ...]) -> tuple[Topic, ...]:
        """Return the topics that are touched when a linked record is added, renamed or deleted."""
        return tuple(
            (self.noun, "link", fold(link.id)) if link.id else self.topic_of(link) for link in links
        )

    def named(self, reader: Reader, name: str) -> Named | None:
        pointer = self.names.get(reader, fold(name))
        return None if pointer is None else self.get(reader, pointer.id)

    def find(self, reader: Reader, link: AclLink) -> Named | None:
        """The record with the link's id, or with its name if the link has no id."""
        return self.get(reader, fold(link.id)) if link.id else self.named(reader, link.name)

    def linked(self, reader: Reader, links: tuple[AclLink, ...]) -> list[Named]:
        """Return the existing policies or roles that `links` refer to, without duplicates."""
        found = (self.find(reader, link) for link in links)
        return list({each.id: each for each in found if each is not None}.values())

    def current(self, reader: Reader, links: tuple[AclLink, ...]) -> tuple[AclLink, ...]:
        """Return the links with ids and current names, omitting links to deleted records."""
        return tuple(AclLink(each.id, each.name) for each in self.linked(reader, links))

    def remembering(self, reader: Reader) -> Callable[[tuple[AclLink, ...]], tuple[AclLink, ...]]:
        """Return `current` for many holders. It decodes only the name of a record, once."""
        known: dict[str, AclLink | None] = {}

        def current(links: tuple[AclLink, ...]) -> tuple[AclLink, ...]:
            found = {}
            for link in links:
                if link.id not in known:
                    raw = reader.get(self.key(fold(link.id)))
                    known[link.id] = None if raw is None else _decode_link(raw)
                if (each := known[link.id] if link.id else self._by_name(reader, link)) is not None:
                    found[each.id] = each
            return tuple(found.values())

        return current

    def _by_name(self, reader: Reader, link: AclLink) -> AclLink | None:
        return next(iter(self.current(reader, (link,))), None)

    def save(self, tx: Transaction, record: Named) -> Named:
        known = self._take(tx, record.id)
        record = tx.with_indexes(record, known)
        self.put(tx, record, record.id)
        self.names.put(tx, _Pointer(record.id), fold(record.name))
        self._mark_changed(tx, record)
        note_change(tx, f"{self.noun} {record.name}", known, record)
        if known is None or known.name != record.name:
            tx.touch(*self.link_topics((AclLink(record.id),)), LINKS_TOPIC)
        return record

    def remove(self, tx: Transaction, record_id: str) -> Named | None:
        """Delete a record and return it. Links to it stay stored, but are never shown or used."""
        if (known := self._take(tx, record_id)) is not None:
            tx.touch(*self.link_topics((AclLink(known.id),)), LINKS_TOPIC)
            note_change(tx, f"{self.noun} {known.name}", known, None)
        return known

    def _take(self, tx: Transaction, record_id: str) -> Named | None:
        known = self.get(tx, fold(record_id))
        if known is not None:
            self.delete(tx, known.id)
            # Replication may already have given the name to another record.
            if self.names.get(tx, fold(known.name)) == _Pointer(known.id):
                self.names.delete(tx, fold(known.name))
            self._mark_changed(tx, known)
        return known

    def _mark_changed(self, tx: Transaction, record: Named) -> None:
        own = self.topic_of(AclLink(record.id)), self.topic_of(AclLink(name=record.name))
        tx.mark_changed(RULES_INDEX, PERMISSIONS_TOPIC, self.topic, *own)


POLICIES: Final = NamedTable("acl-policies", Policy, "policy", snapshot_type="ACLPolicy")
ROLES: Final = NamedTable("acl-roles", AclRole, "role", snapshot_type="ACLRole")
TOKENS: Final = Table("acl-tokens", Token, snapshot_type="ACLToken")
_SECRETS: Final = Table("acl-secrets", _Pointer)
_EXPIRY: Final = Table("acl-expiry", _Pointer)
LOGINS: Final = Table("acl-logins", _Pointer)
# A restore finds tables by scanning module variables, so each table needs a variable.
_POLICY_NAMES = POLICIES.names
_ROLE_NAMES = ROLES.names


def acl_index(reader: Reader) -> int:
    """The index of the last change of any token, policy or role."""
    return max_index(reader, RULES_INDEX, TOKENS_INDEX, _LOCAL_TOKENS_INDEX)


def find_token(reader: Reader, accessor: str) -> Token | None:
    return TOKENS.get(reader, fold(accessor))


def token_with_secret(reader: Reader, secret: str) -> Token | None:
    pointer = _SECRETS.get(reader, _secret_key(secret))
    return None if pointer is None else find_token(reader, pointer.id)


def first_to_expire(reader: Reader) -> Token | None:
    pointer = next(_EXPIRY.scan(reader), None)
    return None if pointer is None else find_token(reader, pointer.id)


def save_token(tx: Transaction, token: Token) -> Token:
    """Store a valid token, and return it with its indexes."""
    known = _take_token(tx, token.accessor_id)
    token = tx.with_indexes(token, known)
    note_change(tx, _event_name(tx, token), known, token, is_routine=bool(token.auth_method))
    pointer = _Pointer(fold(token.accessor_id))
    TOKENS.put(tx, token, pointer.id)
    _SECRETS.put(tx, pointer, _secret_key(token.secret_id))
    if token.expires_ms:
        _EXPIRY.put(tx, pointer, *_expiry_key(token))
    if token.auth_method:
        LOGINS.put(tx, pointer, *login_key(token.auth_method, local=token.local), pointer.id)
    _mark_token_changed(tx, token)
    return token


def remove_token(tx: Transaction, accessor: str) -> Token | None:
    """Delete a token and return it, or None if it is missing."""
    if (token := _take_token(tx, accessor)) is not None:
        note_change(tx, _event_name(tx, token), token, None, is_routine=bool(token.auth_method))
    return token


def login_name(reader: Reader, token: Token) -> str:
    """Return how records name a login, "NAME (SUBJECT)", or "" for any other token.

    Both parts are verified claims, while the caller chooses a part of a login's description.
    `apply` depends on this text.
    """
    if not token.auth_method or state_level(reader) < LOGIN_NAMES_LEVEL:
        return ""
    subject = token.subject or f"login by {token.auth_method}"  # Consul stores no subject
    return subject if token.name in ("", subject) else f"{token.name[:_NAME_MAX]} ({subject})"


def _event_name(reader: Reader, token: Token) -> str:
    owner = login_name(reader, token) or token.description
    return f"token {token.accessor_id} {owner}".rstrip(SPACES)


def _take_token(tx: Transaction, accessor: str) -> Token | None:
    token = find_token(tx, accessor)
    if token is not None:
        TOKENS.delete(tx, fold(accessor))
        _SECRETS.delete(tx, _secret_key(token.secret_id))
        if token.expires_ms:
            _EXPIRY.delete(tx, *_expiry_key(token))
        if token.auth_method:
            LOGINS.delete(tx, *login_key(token.auth_method, local=token.local), fold(accessor))
        _mark_token_changed(tx, token)
    return token


def _mark_token_changed(tx: Transaction, token: Token) -> None:
    tx.mark_changed(_LOCAL_TOKENS_INDEX if token.local else TOKENS_INDEX, PERMISSIONS_TOPIC)
    tx.touch(TOKENS_TOPIC, accessor_topic(token.accessor_id), secret_topic(token.secret_id))


def accessor_topic(accessor: str) -> Topic:
    return ("token", fold(accessor))


def secret_topic(secret: str) -> Topic:
    return ("token-secret", _secret_key(secret))


def link_topics(token: Token | None) -> tuple[Topic, ...]:
    """The topics that are touched when a policy or role of the token is renamed or deleted."""
    return (
        ()
        if token is None
        else POLICIES.link_topics(token.policies) + ROLES.link_topics(token.roles)
    )


def with_current_links(reader: Reader, token: Token) -> Token:
    policies = POLICIES.current(reader, token.policies)
    return replace(token, policies=policies, roles=ROLES.current(reader, token.roles))


def each_with_current_links(reader: Reader, tokens: Iterable[Token]) -> Iterator[Token]:
    """Like `with_current_links`, and reads a policy or role once for all tokens that link it."""
    policies, roles = POLICIES.remembering(reader), ROLES.remembering(reader)
    for token in tokens:
        links = policies(token.policies), token.roles and roles(token.roles)
        is_current = links == (token.policies, token.roles)
        yield token if is_current else replace(token, policies=links[0], roles=links[1])


def canonical_bytes(record: Token | Policy | AclRole) -> bytes:
    """Encode a record so that every version produces the same bytes.

    It is converted to a dict first, because a struct's header grows once it has over 15 fields.
    """
    return msgspec.msgpack.encode(msgspec.to_builtins(record))


def content_hash(record: Token | Policy | AclRole) -> bytes:
    """Hash a record without its indexes, so that all datacenters agree. Secrets are included."""
    content = replace(record, create_index=0, modify_index=0)
    return hashlib.sha256(canonical_bytes(content)).digest()


def login_key(auth_method: str, *, local: bool) -> tuple[str, ...]:
    return fold(auth_method), "local" if local else "global"


def _secret_key(secret: str) -> str:
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).hexdigest()


def _expiry_key(token: Token) -> tuple[str, str]:
    return f"{token.expires_ms:020}", fold(token.accessor_id)
