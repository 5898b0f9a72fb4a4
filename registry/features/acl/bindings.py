"""Validates binding rules, and applies them to the claims of a login."""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, TypedDict

from registry.acl.templates import TEMPLATES, is_identity_name, template_error
from registry.errors import Rejected
from registry.features.acl.state.auth_methods import AclAuthMethod, BindingRule
from registry.features.acl.state.validation import is_policy_name
from registry.hooks import LoginClaims, LoginType
from registry.server.reads.filters import FilterTooLarge, InvalidFilter, compile_expression
from registry.values.acl import (
    AclLink,
    NodeIdentity,
    ServiceIdentity,
    TemplatedPolicy,
    TemplateVariables,
    Token,
)
from registry.values.text.quote import quote

_SUBJECT_CHARACTERS_MAX: Final = 256
_VARIABLE: Final = re.compile(r"\$\{([^${}]*)\}")

_TEMPLATED: Final = "templated-policy"

#: Maps each `BindType` to the function that validates the name of a role, policy or identity.
_NAME_TESTS: Final[Mapping[str, Callable[[str], bool]]] = {
    "service": is_identity_name,
    "node": is_identity_name,
    "role": lambda name: re.fullmatch(r"[A-Za-z0-9_-]{1,256}", name) is not None,
    "policy": is_policy_name,
    _TEMPLATED: TEMPLATES.__contains__,
}

#: Maps the name of a variable, such as `value.team`, to its value.
_Variables = Mapping[str, str]
_Lists = dict[str, list[str]]


class _Selectable(TypedDict):
    value: dict[str, str]
    list: _Lists


class Scope(NamedTuple):
    """How binding rules refer to the claims of one login type.

    `word` is the prefix of the variables: "value" in `${value.team}`. `selectable` is the type
    whose fields a selector may use.
    """

    word: str = "value"
    selectable: type = _Selectable

    @classmethod
    def of(cls, login_type: LoginType) -> Scope:
        if (kind := login_type.claims_type) is None:
            return cls()
        (word,) = kind.__annotations__
        return cls(word, kind)

    def variables(self, values: Mapping[str, str]) -> _Variables:
        return {f"{self.word}.{name}": value for name, value in values.items()}


def _name_variables(method: AclAuthMethod, variables: _Variables) -> _Variables:
    return {**variables, "auth_method_type": method.type, "auth_method_name": method.name}


def _unknown_variable_error(field: str, text: str, known: _Variables) -> str | None:
    for variable in _VARIABLE.findall(text):
        if variable.strip() not in known:
            return f"invalid {field}: the auth method has no variable {quote(variable)}"
    return None


def name_format_error(
    method: AclAuthMethod, scope: Scope, value_names: Sequence[str]
) -> str | None:
    """Return why `TokenNameFormat` is invalid, or None.

    `value_names` are the claims of a login that the format may use as variables.
    """
    known = _name_variables(method, scope.variables(dict.fromkeys(value_names, "")))
    return _unknown_variable_error("TokenNameFormat", method.token_name_format, known)


def rule_error(rule: BindingRule, scope: Scope, value_names: Sequence[str]) -> str | None:
    """Return why a binding rule is invalid, or None.

    `value_names` are the claims of a login that the rule may use as variables.
    """
    try:
        compile_expression(rule.selector, scope.selectable)
    except InvalidFilter as invalid:
        return _selector_error(invalid)
    error = _target_error(rule, scope.variables(dict.fromkeys(value_names, "")))
    return error and f"Invalid Binding Rule: {error}"


def _target_error(rule: BindingRule, known: _Variables) -> str | None:
    if not rule.bind_type or not rule.bind_name:
        return f"no {'BindName' if rule.bind_type else 'BindType'} is set"
    if rule.bind_type not in _NAME_TESTS:
        return f"unknown BindType {quote(rule.bind_type)}"
    name = rule.bind_vars.name if rule.bind_vars else ""
    if name and rule.bind_type != _TEMPLATED:
        return f"BindVars cannot be set when BindType is not {_TEMPLATED}"
    for field, text in ("BindName", rule.bind_name), ("BindVars", name):
        if error := _unknown_variable_error(field, text, known):
            return error
    if rule.bind_type == _TEMPLATED:
        variables = TemplateVariables(_VARIABLE.sub("x", name))
        return template_error(TemplatedPolicy(rule.bind_name, variables))
    is_valid = _NAME_TESTS[rule.bind_type](_VARIABLE.sub("x", rule.bind_name))
    return None if is_valid else "invalid BindName"


def matching_rules(
    rules: Iterable[BindingRule], scope: Scope, claims: LoginClaims
) -> tuple[BindingRule, ...]:
    word, kind = scope
    item = {word: claims.values, "list": claims.lists}
    # With `strict`, `matches` is false for a missing claim. Otherwise `value.mail matches "@corp$"`
    # would select logins that have no mail claim.
    try:
        return tuple(
            rule for rule in rules if compile_expression(rule.selector, kind, strict=True)(item)
        )
    except InvalidFilter as invalid:  # an earlier version, with other limits, has stored the rule
        raise Rejected(_selector_error(invalid)) from None


def bound_token(
    rules: Sequence[BindingRule],
    method: AclAuthMethod,
    scope: Scope,
    claims: LoginClaims,
    datacenter: str,
) -> Token:
    """Build a login's token, with the roles, policies and identities that `rules` grant.

    Raises `Rejected` if inserting the claims produces an invalid name.
    """
    variables = scope.variables(claims.values)
    for_name = _name_variables(method, variables)

    def names(bind_type: str) -> list[str]:
        chosen = (rule for rule in rules if rule.bind_type == bind_type)
        return sorted(
            _bound(rule, rule.bind_name, variables, _NAME_TESTS[bind_type]) for rule in chosen
        )

    return Token(
        name=_VARIABLE.sub(
            lambda found: for_name.get(found[1].strip(), ""), method.token_name_format
        ),
        auth_method=method.name,
        subject=_subject(method, claims),
        policies=tuple(AclLink(name=name) for name in names("policy")),
        roles=tuple(AclLink(name=name) for name in names("role")),
        service_identities=tuple(map(ServiceIdentity, names("service"))),
        node_identities=tuple(NodeIdentity(name, datacenter) for name in names("node")),
        templated_policies=tuple(
            _bound_template(rule, variables) for rule in rules if rule.bind_type == _TEMPLATED
        ),
    )


def _subject(method: AclAuthMethod, claims: LoginClaims) -> str:
    values = (f"{name}={value}" for name, value in sorted(claims.values.items()))
    return (claims.subject or " ".join([method.name, *values]))[:_SUBJECT_CHARACTERS_MAX]


def _bound_template(rule: BindingRule, variables: _Variables) -> TemplatedPolicy:
    if rule.bind_vars is None or not TEMPLATES[rule.bind_name].needs_name:
        return TemplatedPolicy(rule.bind_name)
    name = _bound(rule, rule.bind_vars.name, variables, is_identity_name)
    return TemplatedPolicy(rule.bind_name, TemplateVariables(name))


def _bound(
    rule: BindingRule, pattern: str, variables: _Variables, is_valid: Callable[[str], bool]
) -> str:
    def value_of(variable: re.Match[str]) -> str:
        value = variables.get(variable[1].strip(), "")
        # Lowercase only ASCII values. The Unicode Kelvin sign lowercases to "k", so a client could
        # use it to get another client's name.
        return value.lower() if value.isascii() else value

    name = _VARIABLE.sub(value_of, pattern)
    # Refuse a missing claim: `admin${value.team}` must not become `admin`.
    is_complete = all(map(value_of, _VARIABLE.finditer(pattern)))
    if not (is_complete and is_valid(name)):
        raise Rejected(
            f"computed {quote(rule.bind_type)} bind name for bind target is invalid: {quote(name)}"
        )
    return name


def _selector_error(invalid: InvalidFilter) -> str:
    kind = "Too large: " if isinstance(invalid, FilterTooLarge) else ""
    return f"invalid Binding Rule: Selector is invalid: {kind}{invalid}"
