"""Auth methods, binding rules, and the tokens of logins. Each datacenter has its own.

    acl-methods         name -> AclAuthMethod
    acl-bindings        name of the method, id -> BindingRule
    acl-binding-ids     id -> name of the method

Only a plugin understands the configuration of a method, and `apply` must not call plugins. So the
leader validates configurations, selectors and bearer tokens before it proposes a command
(`registry.features.acl.logins`).
"""

import re
import uuid
from collections.abc import Iterator
from itertools import islice
from typing import Final, Self, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.characters import fold
from registry.errors import PermissionDenied
from registry.features.acl.state.auth_methods import AclAuthMethod, BindingRule
from registry.features.acl.state.tokens import LIFETIME_NS_MAX, LIFETIME_NS_MIN
from registry.features.acl.state.validation import (
    NAME_CHARACTERS,
    lookup_error,
    size_refusal,
    with_merged_identities,
)
from registry.state.acl.declarations import any_token
from registry.state.acl.tables import (
    LOGINS,
    AclCommand,
    AclQuery,
    InternalAclCommand,
    TokenMaker,
    find_token,
    login_key,
    note_change,
    remove_token,
    save_token,
    with_current_links,
)
from registry.state.base import NeededStep, Refused, Transaction, max_index
from registry.state.lists.query import PagedList
from registry.state.lists.sources import Converted, Records, Source
from registry.state.tables import Table
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.acl import Token
from registry.values.fields.bounds import Unsigned
from registry.values.text.durations import MILLISECOND, format_duration
from registry.values.text.quote import quote

_INDEX: Final = "acl-login"

#: The most rules, and the most tokens, that one command deletes. It then takes a few milliseconds.
GROUP_MAX: Final = 64


class _Owner(msgspec.Struct, frozen=True, array_like=True):
    method: str


_METHODS: Final = Table("acl-methods", AclAuthMethod, snapshot_type="ACLAuthMethod")
_RULES: Final = Table("acl-bindings", BindingRule, snapshot_type="ACLBindingRule")
_RULE_IDS: Final = Table("acl-binding-ids", _Owner)


def find_method(reader: Reader, name: str) -> AclAuthMethod | None:
    return _METHODS.get(reader, fold(name))


def find_rule(reader: Reader, rule_id: str) -> BindingRule | None:
    owner = _RULE_IDS.get(reader, fold(rule_id))
    return None if owner is None else _RULES.get(reader, owner.method, fold(rule_id))


def all_methods(reader: Reader) -> Iterator[AclAuthMethod]:
    return _METHODS.scan(reader)


def rules_of(reader: Reader, method: str) -> Iterator[BindingRule]:
    return _RULES.scan(reader, fold(method))


def all_rules(reader: Reader) -> Iterator[BindingRule]:
    """The binding rules, by auth method."""
    return _RULES.scan(reader)


def store_rule(tx: Transaction, rule: BindingRule) -> None:
    note_change(tx, _rule_name(rule), find_rule(tx, rule.id), rule)
    _RULES.put(tx, rule, fold(rule.auth_method), rule.id)
    _RULE_IDS.put(tx, _Owner(fold(rule.auth_method)), rule.id)
    _mark_rule_changed(tx, rule)


def _remove_rule(tx: Transaction, rule: BindingRule) -> None:
    _RULES.delete(tx, fold(rule.auth_method), rule.id)
    _RULE_IDS.delete(tx, rule.id)
    _mark_rule_changed(tx, rule)
    note_change(tx, _rule_name(rule), rule, None)


def _rule_name(rule: BindingRule) -> str:
    return f"binding rule {rule.id} of {rule.auth_method}"


def _topic(kind: str, name: str = "") -> Topic:
    """Return the topic that wakes readers of one named object, or of all objects of this kind."""
    return (_INDEX, kind, fold(name))


def _mark_rule_changed(tx: Transaction, rule: BindingRule) -> None:
    tx.mark_changed(
        _INDEX, _topic("rule", rule.id), _topic("rules", rule.auth_method), _topic("rules")
    )


class SetAuthMethod(AclCommand[AclAuthMethod], tag="acl-method-set", frozen=True, kw_only=True):
    """Create or replace an auth method."""

    method: AclAuthMethod

    def outcome(self, reader: Reader) -> AclAuthMethod | Refused:
        """Return the method to store. If the command has no type, the stored type is kept."""
        method = self.method
        if known := find_method(reader, method.name):
            if method.type not in ("", known.type):
                return Refused("the Type field of an Auth Method is immutable")
            method = replace(method, name=known.name, type=known.type)
        error = _method_error(method)
        return Refused(error) if error else method

    @override
    def apply(self, tx: Transaction) -> AclAuthMethod | Refused:
        method = self.outcome(tx)
        if isinstance(method, AclAuthMethod):
            known = find_method(tx, method.name)
            method = tx.with_indexes(method, known)
            note_change(tx, f"auth method {method.name}", known, method)
            _METHODS.put(tx, method, fold(method.name))
            tx.mark_changed(_INDEX, _topic("method", method.name), _topic("method"))
        return method


def _method_error(method: AclAuthMethod) -> str | None:
    if not method.name:
        return "Invalid Auth Method: no Name is set"
    if not re.fullmatch(r"[A-Za-z0-9_-]{1,128}", method.name):
        return f"Invalid Auth Method: invalid Name. {NAME_CHARACTERS}"
    if method.token_locality not in ("", "local", "global"):
        return "Invalid Auth Method: TokenLocality should be one of 'local' or 'global'"
    ttl_ns = method.max_token_ttl_ns
    if not ttl_ns or LIFETIME_NS_MIN <= ttl_ns <= LIFETIME_NS_MAX:
        return None
    side, limit = (
        ("less", LIFETIME_NS_MIN) if ttl_ns < LIFETIME_NS_MIN else ("more", LIFETIME_NS_MAX)
    )
    return f"MaxTokenTTL {format_duration(ttl_ns)} cannot be {side} than {format_duration(limit)}"


class DeleteAuthMethod(AclCommand[None], tag="acl-method-delete", frozen=True, kw_only=True):
    """Delete an auth method with its rules and tokens, if it exists."""

    name: str
    #: Set by the leader of a secondary datacenter, because only the primary deletes global tokens.
    only_local: bool = False

    @override
    def apply(self, tx: Transaction) -> None:
        while _remove_group(tx, self.name, self.only_local):
            pass
        if known := find_method(tx, self.name):
            note_change(tx, f"auth method {known.name}", known, None)
            _METHODS.delete(tx, fold(self.name))
            tx.mark_changed(_INDEX, _topic("method", self.name), _topic("method"))


class ShrinkAuthMethod(
    InternalAclCommand[bool], tag="acl-method-shrink", frozen=True, kw_only=True
):
    """Delete some rules and tokens of an auth method, and return whether there may be more.

    The leader repeats this before `DeleteAuthMethod`, so that no single command takes long.
    """

    name: str
    only_local: bool = False

    @override
    def apply(self, tx: Transaction) -> bool:
        return _remove_group(tx, self.name, self.only_local)


def _remove_group(tx: Transaction, name: str, only_local: bool) -> bool:
    rules = list(islice(_RULES.scan(tx, fold(name)), GROUP_MAX))
    for rule in rules:
        _remove_rule(tx, rule)
    prefix = login_key(name, local=True) if only_local else (fold(name),)
    tokens = list(islice(LOGINS.scan(tx, *prefix), GROUP_MAX))
    for pointer in tokens:
        remove_token(tx, pointer.id)
    return GROUP_MAX in (len(rules), len(tokens))


class SetBindingRule(AclCommand[BindingRule], tag="acl-binding-set", frozen=True, kw_only=True):
    """Replace a binding rule, or create one if it has no id."""

    rule: BindingRule
    new_id: str = ""

    @override
    def stamped(self, now_ms: int) -> Self:
        return replace(self, now_ms=now_ms, new_id=str(uuid.uuid4()))

    def owner(self, reader: Reader) -> AclAuthMethod | Refused:
        name = self.rule.auth_method
        if self.rule.id:
            known = find_rule(reader, self.rule.id)
            if known is None:
                return Refused(f"cannot find binding rule {self.rule.id}")
            if fold(name) not in ("", fold(known.auth_method)):
                return Refused("the AuthMethod field of an Binding Rule is immutable")
            name = known.auth_method
        if not name:
            return Refused("Invalid Binding Rule: no AuthMethod is set")
        method = find_method(reader, name)
        return method or Refused(f"cannot find auth method with name {quote(name)}")

    @override
    def apply(self, tx: Transaction) -> BindingRule | Refused:
        method = self.owner(tx)
        if isinstance(method, Refused):
            return method
        rule = replace(self.rule, id=fold(self.rule.id) or self.new_id, auth_method=method.name)
        rule = tx.with_indexes(rule, find_rule(tx, rule.id))
        store_rule(tx, rule)
        return rule


class DeleteBindingRule(AclCommand[None], tag="acl-binding-delete", frozen=True, kw_only=True):
    """Delete a binding rule, if it exists."""

    id: str

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        if error := lookup_error("binding rule", self.id):
            return Refused(error)
        if rule := find_rule(tx, self.id):
            _remove_rule(tx, rule)
        return None


class CompleteLogin(
    InternalAclCommand[Token], TokenMaker[Token], tag="acl-login", frozen=True, kw_only=True
):
    """Create the token of a verified login. Roles and policies that do not exist are left out.

    Verifying takes time. The login is refused if its method or one of its rules has changed since.
    """

    token: Token
    method_index: Unsigned
    rules: tuple[BindingRule, ...]

    @override
    def apply(self, tx: Transaction) -> Token | Refused:
        method = find_method(tx, self.token.auth_method)
        if (
            method is None
            or method.modify_index != self.method_index
            or any(find_rule(tx, rule.id) != rule for rule in self.rules)
        ):
            return Refused("the auth method has changed during the login; try again")
        token = with_current_links(tx, with_merged_identities(self.completed(self.token)))
        identities = token.service_identities or token.node_identities
        if not (token.roles or token.policies or token.templated_policies or identities):
            return Refused("Permission denied", "forbidden")
        expires_ms = method.max_token_ttl_ns and tx.now_ms + method.max_token_ttl_ns // MILLISECOND
        is_local = method.token_locality != "global"
        token = replace(token, local=is_local, expires_ms=expires_ms)
        return size_refusal(token) or save_token(tx, token)


class Logout(AclCommand[None], tag="acl-logout", frozen=True, kw_only=True):
    """Delete the token of the request, if it comes from a login. This needs no permission."""

    accessor: str

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if not self.accessor or self.accessor != permissions.accessor:
            raise PermissionDenied
        token = find_token(reader, self.accessor)
        if token is not None and not token.auth_method:
            raise PermissionDenied

    @override
    def is_global(self, reader: Reader) -> bool:
        token = find_token(reader, self.accessor)
        return token is None or not token.local

    @override
    def apply(self, tx: Transaction) -> None:
        remove_token(tx, self.accessor)


class GetAuthMethod(AclQuery[AclAuthMethod | None], tag="acl-method", frozen=True, kw_only=True):
    """Returns the auth method with this name, or None. Seeing its secrets needs acl write."""

    name: str

    uses_subject_index = True

    @override
    def visible(
        self, permissions: Permissions, value: AclAuthMethod | None
    ) -> AclAuthMethod | None:
        if value is None or permissions.would_allow("acl", "", "write"):
            return value
        return value.without_secrets()

    @override
    def run(self, reader: Reader) -> tuple[int, AclAuthMethod | None]:
        return max_index(reader, _INDEX), find_method(reader, self.name)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (_topic("method", self.name),)


class ListAuthMethods(
    AclQuery[list[AclAuthMethod]],
    PagedList[AclAuthMethod],
    tag="acl-methods",
    frozen=True,
    kw_only=True,
):
    """All auth methods, without their configuration."""

    uses_subject_index = True
    waits_for = (_topic("method"),)

    @override
    def source(self) -> Source[AclAuthMethod]:
        return Converted.of(_METHODS, AclAuthMethod, _without_config)

    @override
    def index(self, reader: Reader) -> int:
        return max_index(reader, _INDEX)


def _without_config(reader: Reader, methods: Iterator[AclAuthMethod]) -> Iterator[AclAuthMethod]:
    return (replace(method, config="{}") for method in methods)


class ListOidcMethods(
    AclQuery[list[AclAuthMethod]],
    PagedList[AclAuthMethod],
    tag="acl-oidc-methods",
    frozen=True,
    kw_only=True,
):
    """Lists only the names of the auth methods of the type `oidc`. This needs no permission."""

    authorize = any_token
    uses_subject_index = True
    waits_for = (_topic("method"),)

    @override
    def source(self) -> Source[AclAuthMethod]:
        return Converted.of(_METHODS, AclAuthMethod, _oidc_names)

    @override
    def index(self, reader: Reader) -> int:
        return max_index(reader, _INDEX)


def _oidc_names(reader: Reader, methods: Iterator[AclAuthMethod]) -> Iterator[AclAuthMethod]:
    oidc = (method for method in methods if method.type == "oidc")
    return (AclAuthMethod(name=it.name, display_name=it.display_name) for it in oidc)


class GetBindingRule(
    AclQuery[BindingRule | Refused | None], tag="acl-binding", frozen=True, kw_only=True
):
    """Returns the binding rule with this id, or None."""

    id: str

    uses_subject_index = True

    @override
    def run(self, reader: Reader) -> tuple[int, BindingRule | Refused | None]:
        error = lookup_error("binding rule", self.id)
        return max_index(reader, _INDEX), Refused(error) if error else find_rule(reader, self.id)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (_topic("rule", self.id),)


class ListBindingRules(
    AclQuery[list[BindingRule]],
    PagedList[BindingRule],
    tag="acl-bindings",
    frozen=True,
    kw_only=True,
):
    """Lists the binding rules of one auth method, or of all methods if the name is ""."""

    auth_method: str = ""

    uses_subject_index = True

    @override
    def source(self) -> Source[BindingRule]:
        return Records.of(_RULES, *filter(None, [fold(self.auth_method)]))

    @override
    def index(self, reader: Reader) -> int:
        return max_index(reader, _INDEX)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (_topic("rules", self.auth_method),)


#: Declares that the leader must run `Logins.preparations` before it proposes these commands.
PREPARATION: Final = NeededStep(
    "prepare logins", "acl", (SetAuthMethod, SetBindingRule, DeleteAuthMethod)
)
