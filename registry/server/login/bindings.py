"""Validates binding rules, and applies them to the claims of a login."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, TypedDict

from registry.errors import Rejected
from registry.hooks import LoginClaims
from registry.server.reading.filters import InvalidFilter, compile_expression
from registry.state.acl.validation import is_identity_name
from registry.values.acl import AclLink, NodeIdentity, ServiceIdentity, Token
from registry.values.login import BindingRule
from registry.values.quote import quote

_VARIABLE: Final = re.compile(r"\$\{([^${}]*)\}")

#: BindType -> the test for its names.
_NAME_TESTS: Final[Mapping[str, Callable[[str], bool]]] = {
    "service": is_identity_name,
    "node": is_identity_name,
    "role": lambda name: re.fullmatch(r"[A-Za-z0-9_-]{1,256}", name) is not None,
}

_Lists = dict[str, list[str]]


class _Selectable(TypedDict):
    value: dict[str, str]
    list: _Lists


def rule_error(rule: BindingRule, value_names: Sequence[str]) -> str | None:
    """The error in a rule for a method whose logins have these values, or None."""
    try:
        compile_expression(rule.selector, _Selectable)
    except InvalidFilter as problem:
        return f"invalid Binding Rule: Selector is invalid: {problem}"
    error = _target_error(rule, value_names)
    return error and f"Invalid Binding Rule: {error}"


def _target_error(rule: BindingRule, value_names: Sequence[str]) -> str | None:
    if not rule.bind_type or not rule.bind_name:
        return f"no {'BindName' if rule.bind_type else 'BindType'} is set"
    if rule.bind_type not in _NAME_TESTS:
        return f"unknown BindType {quote(rule.bind_type)}"
    known = {f"value.{name}" for name in value_names}
    for variable in _VARIABLE.findall(rule.bind_name):
        if variable.strip() not in known:
            return f"invalid BindName: the auth method has no variable {quote(variable)}"
    is_valid = _NAME_TESTS[rule.bind_type](_VARIABLE.sub("x", rule.bind_name))
    return None if is_valid else "invalid BindName"


def matching_rules(rules: Iterable[BindingRule], claims: LoginClaims) -> tuple[BindingRule, ...]:
    item = _Selectable(value=claims.values, list=claims.lists)
    # Strict, or `value.mail matches "@corp$"` would select each login without a mail address.
    return tuple(
        rule for rule in rules if compile_expression(rule.selector, _Selectable, strict=True)(item)
    )


def bound_token(rules: Sequence[BindingRule], claims: LoginClaims, datacenter: str) -> Token:
    """A token with the roles and identities of these rules. Raises `Rejected` for a bad name."""

    def names(bind_type: str) -> list[str]:
        return [_bound_name(rule, claims.values) for rule in rules if rule.bind_type == bind_type]

    return Token(
        roles=tuple(AclLink(name=name) for name in names("role")),
        service_identities=tuple(map(ServiceIdentity, names("service"))),
        node_identities=tuple(NodeIdentity(name, datacenter) for name in names("node")),
    )


def _bound_name(rule: BindingRule, values: Mapping[str, str]) -> str:
    def value_of(variable: re.Match[str]) -> str:
        value = values.get(variable[1].strip().removeprefix("value."), "")
        # The lower case of the Kelvin sign is "k": it must not give the name of another client.
        return value.lower() if value.isascii() else value

    name = _VARIABLE.sub(value_of, rule.bind_name)
    # Without its claim, `admin${value.team}` must not become `admin`.
    is_complete = all(map(value_of, _VARIABLE.finditer(rule.bind_name)))
    if not (is_complete and _NAME_TESTS[rule.bind_type](name)):
        raise Rejected(
            f"computed {quote(rule.bind_type)} bind name for bind target is invalid: {quote(name)}"
        )
    return name
