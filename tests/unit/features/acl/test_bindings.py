"""Binding rules never give more because a claim is missing or has unusual characters."""

import pytest

from registry.errors import Rejected
from registry.features.acl.bindings import Scope, bound_token, matching_rules
from registry.features.acl.state.auth_methods import AclAuthMethod, BindingRule
from registry.hooks import LoginClaims
from registry.values.acl import AclLink

JWT = AclAuthMethod(type="jwt")


def test_a_missing_claim_matches_no_pattern() -> None:
    rule = BindingRule(selector='value.mail matches "@corp$"')
    assert matching_rules([rule], Scope(), LoginClaims(values={"mail": "a@corp"})) == (rule,)
    assert matching_rules([rule], Scope(), LoginClaims()) == ()


def test_a_stored_selector_above_a_limit_refuses_the_login() -> None:
    rule = BindingRule(selector='value.mail not matches "%s"' % ("a{0,1000}" * 3))
    with pytest.raises(Rejected, match="Selector is invalid: Too large"):
        matching_rules([rule], Scope(), LoginClaims(values={"mail": "a"}))


@pytest.mark.parametrize("team", [None, "", "\N{KELVIN SIGN}", "a\n", 'a" {', "${value.team}"])
def test_a_claim_cannot_give_another_name(team: str | None) -> None:
    rules = [BindingRule(bind_type="role", bind_name="admin${value.team}")]
    token = bound_token(rules, JWT, Scope(), LoginClaims(values={"team": "-K"}), "dc1")
    assert token.roles == (AclLink(name="admin-k"),)
    with pytest.raises(Rejected, match="is invalid"):
        bound_token(
            rules, JWT, Scope(), LoginClaims(values={} if team is None else {"team": team}), "dc1"
        )
