"""Converts the tokens, policies, roles, auth methods and binding rules of a Consul snapshot.

Each record gives exactly the rights that it gave in Consul, or it is refused. Links are stored as
they are: like our own, they are resolved by id when they are used.
"""

import re
import uuid
from functools import lru_cache
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from registry.acl.legacy import translate_rules
from registry.acl.rules import read_document, rules_error
from registry.characters import fold
from registry.errors import InvalidRules, RegistryError
from registry.features.acl.consul_export import write_records
from registry.features.acl.state import login
from registry.features.acl.state.auth_methods import AclAuthMethod, BindingRule
from registry.features.acl.state.validation import identities_error, naming_error, size_refusal
from registry.hooks import LoginType
from registry.plugins.browser_login import BrowserLoginType
from registry.runtime.background import Throttle
from registry.state.acl.setup import (
    BOOTSTRAP_INDEX,
    BUILTIN_RULES,
    MANAGEMENT_LINKS,
    READ_ONLY_POLICY,
)
from registry.state.acl.tables import (
    POLICIES,
    ROLES,
    NamedTable,
    find_token,
    save_token,
    token_with_secret,
)
from registry.state.backup.consul.fields import Fields, plain
from registry.state.backup.consul.importer import (
    ConsulRecords,
    Importer,
    ImportTransaction,
    RecordRefused,
    RecordSkipped,
    refuse_on,
)
from registry.values.acl import (
    ANONYMOUS_ACCESSOR,
    ANONYMOUS_SECRET,
    MANAGEMENT_POLICY_ID,
    AclRole,
    Policy,
    TemplatedPolicy,
    TimeDetails,
    Token,
)
from registry.values.consul_report import add_finding
from registry.values.text.quote import quote
from registry.values.text.uuids import strict_uuid_error

_DUPLICATE: Final = "another one has the same id, name or secret"
_HASH_BYTES_MAX: Final = 64
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def _token(importer: Importer, record: Any) -> None:
    fields = Fields(record)
    accessor = fields.take("AccessorID", str)
    description = fields.take("Description", str)
    with importer.record("tokens", accessor or description, fields, exact=True):
        fields.ignore("ExpirationTTL")  # Consul has already converted it to ExpirationTime
        created = fields.time("CreateTime")
        expires = fields.time("ExpirationTime")
        token = fields.build(
            Token,
            accessor_id=accessor,
            description=description,
            templated_policies=_templated_policies(fields),
            expires_ms=expires.ms,
            expires_zone_s=expires.zone_s,
            created_ms=created.ms,
            time_details=TimeDetails(
                created_rest_ns=created.rest_ns,
                created_zone_s=created.zone_s,
                expires_rest_ns=expires.rest_ns,
            ),
            consul_hash=_hash(fields),
            legacy_type=fields.take("Type", str),
        )
        _save_token(importer, token)


def _hash(fields: Fields) -> bytes:
    """Return Consul's hash of a record. If it is empty, the API shows our own hash."""
    found: bytes = fields.take("Hash", bytes)
    return found if len(found) <= _HASH_BYTES_MAX else b""


def _old_token(importer: Importer, record: Any) -> None:
    """Import a token from before Consul 1.4."""
    fields = Fields(record)
    name = fields.take("Name", str)
    with importer.record("tokens", name, fields, exact=True):
        secret = fields.take("ID", str)
        kind = fields.take("Type", str)
        token = fields.build(Token, secret_id=secret, description=name, legacy_type=kind)
        _save_token(importer, token)


def _save_token(importer: Importer, token: Token) -> None:
    tx = importer.tx
    if not token.accessor_id:  # Consul may not have given a legacy token an accessor yet
        is_anonymous = token.secret_id == ANONYMOUS_SECRET
        token = replace(
            token, accessor_id=ANONYMOUS_ACCESSOR if is_anonymous else str(uuid.uuid4())
        )
    token = _with_legacy_rights(token)
    refuse_on(strict_uuid_error(token.accessor_id))
    refuse_on(not token.secret_id and "it has no secret")
    refuse_on(_links_error(token) or identities_error(token) or size_refusal(token))
    if find_token(tx, token.accessor_id) or token_with_secret(tx, token.secret_id):
        raise RecordRefused(_DUPLICATE)
    save_token(tx, token)


def _with_legacy_rights(token: Token) -> Token:
    """Convert a token's legacy type and rules.

    Consul applies them only to a token without links and identities.
    """
    has_links = any(
        (
            token.policies,
            token.roles,
            token.service_identities,
            token.node_identities,
            token.templated_policies,
        )
    )
    if token.legacy_type == "management":
        return token if has_links else replace(token, policies=MANAGEMENT_LINKS)
    if token.legacy_type not in ("", "client"):
        raise RecordRefused(f"the type {quote(token.legacy_type)} is not supported")
    if not token.rules:
        return token
    refuse_on(has_links and "it has both legacy rules and policies, roles or identities")
    refuse_on(rules_error(token.rules))
    return replace(token, legacy_type="client")


def _links_error(holder: Token | AclRole) -> str | None:
    links = holder.policies + (holder.roles if isinstance(holder, Token) else ())
    return None if all(link.id for link in links) else "a link to a policy or role has no id"


def _templated_policies(holder: Fields) -> tuple[TemplatedPolicy, ...]:
    found = [Fields(each, holder) for each in holder.objects("TemplatedPolicies")]
    for each in found:
        each.ignore("TemplateID")  # the template's name determines its id
    return tuple(each.build(TemplatedPolicy) for each in found)


def _policy(importer: Importer, record: Any) -> None:
    fields = Fields(record)
    name = fields.take("Name", str)
    with importer.record("policies", name, fields, exact=True):
        is_legacy = fields.take("Syntax", int)
        policy = fields.build(Policy, name=name, consul_hash=_hash(fields))
        try:
            # Built-in policies get our own rules, just as each version of Consul sets its own.
            rules = BUILTIN_RULES.get(policy.id) or (
                translate_rules(policy.rules) if is_legacy else policy.rules
            )
        except InvalidRules as error:
            raise RecordRefused(str(error)) from None
        refuse_on(rules_error(rules, name))
        if fields.scopes:  # the community edition ignores these blocks, as we do
            words = (fold(word) for word in read_document(rules))
            if any(word.startswith(("namespace", "partition")) for word in words):
                raise RecordRefused("it has rules for namespaces or partitions")
        _save_named(importer, POLICIES, replace(policy, rules=rules))


def _role(importer: Importer, record: Any) -> None:
    fields = Fields(record)
    name = fields.take("Name", str)
    with importer.record("roles", name, fields, exact=True):
        templated = _templated_policies(fields)
        role = fields.build(
            AclRole, name=name, templated_policies=templated, consul_hash=_hash(fields)
        )
        refuse_on(_links_error(role) or identities_error(role))
        _save_named(importer, ROLES, role)


def _save_named[Named: (Policy, AclRole)](
    importer: Importer, table: NamedTable[Named], record: Named
) -> None:
    record = replace(record, id=fold(record.id))
    refuse_on(strict_uuid_error(record.id) or size_refusal(record))
    refuse_on(naming_error(importer.tx, table, record, is_new=True))
    refuse_on(table.get(importer.tx, record.id) and _DUPLICATE)
    table.save(importer.tx, record)


def _auth_method(importer: Importer, record: Any) -> None:
    # A late import, because it loads the parser of filters.
    from registry.features.acl.bindings import Scope, name_format_error

    fields = Fields(record)
    name = fields.take("Name", str)
    with importer.record("auth methods", name, fields, exact=True):
        config = msgspec.json.encode(fields.take("Config", dict[str, Any]), order="sorted")
        method = fields.build(AclAuthMethod, name=name, config=config.decode())
        refuse_on(login.find_method(importer.tx, name) and _DUPLICATE)
        refuse_on(login.SetAuthMethod(method=method).apply(importer.tx))
        kind, value_names = _login_type(importer, method)
        refuse_on(name_format_error(method, Scope.of(kind), value_names))
        if isinstance(kind, BrowserLoginType) and not method.max_token_ttl_ns:
            raise RecordRefused(f"the type {quote(method.type)} needs a MaxTokenTTL")


def _login_type(importer: Importer, method: AclAuthMethod) -> tuple[LoginType, list[str]]:
    """Return an auth method's login type and the names of its claims. Raises `RecordRefused`."""
    types = {kind.name: kind for kind in importer.destination.login_types()}
    if (kind := types.get(method.type)) is None:
        raise RecordRefused(f"the type {quote(method.type)} is not supported without a plugin")
    try:
        names = importer.destination.wait(kind.value_names(msgspec.json.decode(method.config)))
    except (ValueError, RegistryError) as error:
        raise RecordRefused(str(error)) from None
    return kind, list(names)


def _binding_rule(importer: Importer, record: Any) -> None:
    fields = Fields(record)
    rule_id = fold(fields.take("ID", str))
    with importer.record("binding rules", rule_id, fields, exact=True):
        rule = fields.build(BindingRule, id=rule_id)
        refuse_on(strict_uuid_error(rule_id))
        refuse_on(login.find_rule(importer.tx, rule_id) and _DUPLICATE)
        login.store_rule(importer.tx, importer.tx.with_indexes(rule, None))


def _after_records(importer: Importer, throttle: Throttle) -> None:
    _add_read_only_policy(importer.tx)
    _validate_binding_rules(importer, throttle)


def _add_read_only_policy(tx: ImportTransaction) -> None:
    """Add the built-in read-only policy, which older versions of Consul lack.

    `SetUpAcl` could add it, but would also rewrite the management policy.
    """
    if POLICIES.get(tx, MANAGEMENT_POLICY_ID) and not POLICIES.get(tx, READ_ONLY_POLICY.id):
        tx.record_indexes = tx.index, tx.index
        POLICIES.save(tx, READ_ONLY_POLICY)


def _validate_binding_rules(importer: Importer, throttle: Throttle) -> None:
    """Validate the rules last, because a snapshot lists them before their auth methods."""
    from registry.features.acl.bindings import Scope, rule_error

    @lru_cache(1)  # the rules are sorted by auth method, so caching the last method is enough
    def variables_of(name: str) -> tuple[Scope, list[str]] | str:
        if (method := login.find_method(importer.tx, name)) is None:
            return f"the auth method {quote(name)} is missing or refused"
        try:
            kind, value_names = _login_type(importer, method)
        except RecordRefused:
            return f"the auth method {quote(name)} is refused"
        return Scope.of(kind), value_names

    for rule in throttle.through(login.all_rules(importer.tx), items_per_look=1):
        found = variables_of(rule.auth_method)
        if error := found if isinstance(found, str) else rule_error(rule, *found):
            importer.report.taken["binding rules"] -= 1
            add_finding(importer.report.refused, "binding rules", error, rule.id)


def _table_index(importer: Importer, record: Any) -> None:
    """Import the index of the ACL bootstrap, so that the reset index stays as it was in Consul."""
    fields = Fields(record)
    if fields.take("Key", str) == "acl-token-bootstrap":
        _close_bootstrap(importer, fields.unsigned("Value"))


def _old_bootstrap(importer: Importer, record: Any) -> None:
    _close_bootstrap(importer, Fields(record).unsigned("ModifyIndex"))


def _close_bootstrap(importer: Importer, index: int) -> None:
    importer.tx.raise_index(BOOTSTRAP_INDEX, importer.indexes(index, index)[0])
    importer.count("bootstrap markers")


def _namespace(importer: Importer, record: Any) -> None:
    """Skip a namespace, but refuse it if it gives default policies or roles to its tokens.

    The format of the record is not public, so any UUID in the record is assumed to be the id of a
    policy or role.
    """
    with importer.record("namespaces", "", Fields(None)):
        refuse_on(
            _UUID.search(repr(plain(record))) and "default policies or roles are not supported"
        )
        raise RecordSkipped("a feature of Consul Enterprise")


CONSUL_RECORDS: Final = ConsulRecords(
    {
        4: _old_token,
        11: _old_bootstrap,
        16: _table_index,
        17: _token,
        19: _policy,
        23: _role,
        25: _binding_rule,
        27: _auth_method,
        65: _namespace,
    },
    write=write_records,
    finish=_after_records,
)
