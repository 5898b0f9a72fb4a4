"""Writes the tokens, policies, roles, auth methods and binding rules for Consul.

No token may gain a right by the export. An older Consul may lack some kinds of identities,
templates or legacy rules. Omitting them is not safe, because they may deny something, so they are
written as ordinary policies.
"""

import itertools
import re
import uuid
from functools import lru_cache
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from registry.acl.templates import RenderedPolicy, rendered_policies
from registry.features.acl.consul_rules import has_capital_level, is_usual, rewritten
from registry.features.acl.state import login
from registry.features.acl.state.auth_methods import AclAuthMethod
from registry.state.acl.grants import grant_of_token, permissions_of
from registry.state.acl.setup import bootstrap_index
from registry.state.acl.tables import POLICIES, ROLES, TOKENS, content_hash, with_current_links
from registry.state.backup.consul.exporter import Exporter
from registry.state.backup.consul.fields import GoTime
from registry.storage.store import Reader
from registry.values.acl import MANAGEMENT_POLICY_ID, AclLink, AclRole, Policy, TimeDetails, Token
from registry.values.text.quote import quote

_TOKEN = 17
_POLICY = 19
_ROLE = 23
_RULE = 25
_METHOD = 27

#: The first version of Consul that supports each bind type and each type of auth method. Templated
#: policies count from 1.17.1, because 1.17.0 lacks two templates. `oidc` is not listed, because
#: only the paid edition has it.
_BIND_TYPES: Final = {"node": (1, 8, 1), "templated-policy": (1, 17, 1), "policy": (1, 18)}
_METHOD_TYPES: Final = {"kubernetes": (1, 5), "jwt": (1, 8), "aws-iam": (1, 12)}
_MESH_RULES = _NO_LEGACY_TOKENS = (1, 11)

_NO_OPERATOR: Final = RenderedPolicy("no operator", 'operator = "deny"\n', ())


def write_records(exporter: Exporter) -> None:
    holders = _Holders(exporter)
    for policy in exporter.scan(POLICIES):
        with exporter.record("policies", policy.name):
            exporter.write(_POLICY, _fields(exporter, _readable(exporter, policy)))
    for role in exporter.scan(ROLES):
        with exporter.record("roles", role.name):
            exporter.write(_ROLE, _fields(exporter, holders.with_known_identities(role)))
    for token in exporter.scan(TOKENS):
        _token(exporter, holders, token)
    for method in exporter.throttle.through(login.all_methods(exporter.reader)):
        _method(exporter, method)
    for table in "tokens", "policies", "roles", "auth-methods", "binding-rules":
        exporter.write_index(f"acl-{table}")
    if index := bootstrap_index(exporter.reader):
        exporter.write_index("acl-token-bootstrap", index)


def _is_from_consul(record: Policy | Token) -> bool:
    """Whether the rules are unchanged since their import, and Consul reads them as we do."""
    return bool(record.consul_hash) and not has_capital_level(record.rules)


def _readable(exporter: Exporter, policy: Policy) -> Policy:
    if _is_from_consul(policy) or is_usual(policy.rules):
        return policy
    exporter.warn("the same rules are written in another form, which Consul reads as we do")
    return replace(policy, rules=rewritten(policy.rules), consul_hash=b"")


def _fields(exporter: Exporter, record: Policy | AclRole | Token, *without: str) -> dict[str, Any]:
    fields = exporter.fields(record, "consul_hash", *without)
    # Consul stores an empty list as nil.
    fields = {name: value for name, value in fields.items() if value}
    return fields | {"Hash": record.consul_hash or _shown_hash(exporter.reader, record)}


def _shown_hash(reader: Reader, record: Policy | AclRole | Token) -> bytes:
    """Return the hash that our API shows. Consul only compares hashes, so it accepts ours."""
    if isinstance(record, Token):
        record = replace(with_current_links(reader, record), secret_id="")
    elif isinstance(record, AclRole):
        record = replace(record, policies=POLICIES.current(reader, record.policies))
    return content_hash(record)


def _token(exporter: Exporter, holders: _Holders, stored: Token) -> None:
    loses_added_policies = stored.local and exporter.is_secondary
    if loses_added_policies and holders.gains_mesh(stored):
        reason = "this Consul ignores their mesh rule, and replication would delete a substitute"
        exporter.skip("tokens", stored.accessor_id, reason)
        return
    with exporter.record("tokens", stored.accessor_id):
        token = holders.token(stored)
        exporter.write(_TOKEN, _token_fields(exporter, token))
        if loses_added_policies and token.policies != stored.policies:
            exporter.lose("replication deletes their added policies: link policies of the primary")


def _token_fields(exporter: Exporter, token: Token) -> dict[str, Any]:
    times = token.time_details or TimeDetails()
    ours = "expires_ms", "expires_zone_s", "created_ms", "time_details", "legacy_type", "subject"
    created = GoTime(token.created_ms, times.created_rest_ns, times.created_zone_s)
    expires = GoTime(token.expires_ms, times.expires_rest_ns, token.expires_zone_s)
    return _fields(exporter, token, *ours) | {
        "Type": token.legacy_type,
        "CreateTime": created.packed(),
        "ExpirationTime": expires.packed(),
    }


class _Holders:
    """Adapts tokens and roles to the target version of Consul.

    Links that this version lacks are replaced by equivalent policies.
    """

    def __init__(self, exporter: Exporter) -> None:
        self._exporter = exporter
        self._written: set[str] = set()
        self._gains_mesh = lru_cache(1024)(self._would_gain_mesh)

    def gains_mesh(self, stored: Token) -> bool:
        sources = Token(  # keep only what affects the result, so tokens share cache entries
            policies=stored.policies,
            roles=stored.roles,
            templated_policies=stored.templated_policies,
            legacy_type=stored.legacy_type,
            rules=stored.rules,
        )
        return self._exporter.is_before(*_MESH_RULES) and self._gains_mesh(sources)

    def token(self, stored: Token) -> Token:
        token = self.with_known_identities(stored)
        if self.gains_mesh(stored):
            self._exporter.warn("denied operator, which in this Consul would undo their mesh rule")
            token = self._linked(token, [_NO_OPERATOR])
        if not (token.legacy_type or token.rules) or self._stays_legacy(token):
            return token
        if token.rules and token.legacy_type == "client":
            self._exporter.warn("their legacy rules become a policy")
            rules = rewritten(token.rules, legacy=True)
            token = self._linked(token, [RenderedPolicy("legacy token", rules, ())])
        return replace(token, legacy_type="", rules="")

    def _stays_legacy(self, token: Token) -> bool:
        """Whether a legacy token can be exported in the legacy form, with its type and rules.

        Consul ignores the type and the rules of a token that has links or identities.
        """
        if not self._exporter.is_before(*_NO_LEGACY_TOKENS):
            return False
        if token.legacy_type == "management":
            return any(link.id == MANAGEMENT_POLICY_ID for link in token.policies)
        if token.legacy_type != "client" or token.policies or token.roles:
            return False
        has_old_words = is_usual(token.rules) and not re.search(r"_prefix|acl\s*=", token.rules)
        return (_is_from_consul(token) or has_old_words) and not rendered_policies(token)

    def _would_gain_mesh(self, token: Token) -> bool:
        """Whether the token has an access to `operator` that it lacks for `mesh`.

        An old Consul ignores `mesh` rules and uses `operator`, so the token would gain that access.
        """
        grant = grant_of_token(self._exporter.reader, token)
        datacenters = {"", *(each.lower() for text in grant.texts for each in text.datacenters)}
        return any(
            each.allows("operator", "", access) and not each.allows("mesh", "", access)
            for each in (permissions_of(grant, "allow", name) for name in datacenters)
            for access in ("read", "write")
        )

    def with_known_identities[Holder: (Token, AclRole)](self, holder: Holder) -> Holder:
        for field, kind in ("node_identities", "node"), ("templated_policies", "templated-policy"):
            if (given := getattr(holder, field)) and self._exporter.is_before(*_BIND_TYPES[kind]):
                self._exporter.warn(f"their {field.replace('_', ' ')} become ordinary policies")
                texts = rendered_policies(AclRole(**{field: given}))
                emptied: dict[str, Any] = {field: ()}
                holder = self._linked(replace(holder, **emptied), texts)
        return holder

    def _linked[Holder: (Token, AclRole)](
        self, holder: Holder, texts: list[RenderedPolicy]
    ) -> Holder:
        links = tuple(dict.fromkeys(map(self._policy, texts)))
        return replace(holder, policies=holder.policies + links, consul_hash=b"")

    def _policy(self, text: RenderedPolicy) -> AclLink:
        """Write the policy once, and return a link to it.

        The id is derived from the text, so that each datacenter exports the same id. Replication
        would delete a policy that the primary datacenter lacks.
        """
        reader = self._exporter.reader
        index = self._exporter.index
        # Find a free id. A policy from an earlier export may have been edited, so do not reuse it.
        for attempt in itertools.count():
            policy_id = str(uuid.uuid5(uuid.NAMESPACE_OID, repr((attempt, *text))))
            name = f"{re.sub('[^A-Za-z0-9_]', '-', text.title)[:100]}-{policy_id[-12:]}"
            if not (POLICIES.get(reader, policy_id) or POLICIES.named(reader, name)):
                break
        if policy_id not in self._written:
            self._written.add(policy_id)
            policy = Policy(
                id=policy_id,
                name=name,
                rules=text.rules,
                datacenters=text.datacenters,
                create_index=index,
                modify_index=index,
            )
            self._exporter.write(_POLICY, _fields(self._exporter, policy))
            self._exporter.count("policies")
        return AclLink(policy_id, name)


def _method(exporter: Exporter, method: AclAuthMethod) -> None:
    """Export an auth method. Report a loss if Consul would store it but refuse its logins."""
    if method.max_token_ttl_ns and exporter.is_before(1, 8):
        reason = "their tokens would never expire; their binding rules are omitted too"
        exporter.skip("auth methods", method.name, reason)
        return
    config = msgspec.json.decode(method.config)
    with exporter.record("auth methods", method.name):
        exporter.write(_METHOD, exporter.fields(method) | {"Config": config})
        if method.type not in _METHOD_TYPES or exporter.is_before(*_METHOD_TYPES[method.type]):
            exporter.lose(f"logins will fail: this Consul lacks the type {quote(method.type)}")
        elif "audiences" in map(str.lower, config):
            exporter.lose("logins will fail: Consul lacks the setting Audiences")
    for rule in exporter.throttle.through(login.rules_of(exporter.reader, method.name)):
        with exporter.record("binding rules", rule.id):
            exporter.write(_RULE, exporter.fields(rule))
            if exporter.is_before(*_BIND_TYPES.get(rule.bind_type, ())):
                exporter.lose(f"logins will fail: this Consul cannot bind a {rule.bind_type}")
