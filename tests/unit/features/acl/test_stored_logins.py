"""Auth methods, binding rules and their tokens in the replicated state."""

from registry.features.acl.state.auth_methods import AclAuthMethod, BindingRule
from registry.features.acl.state.login import (
    GROUP_MAX,
    CompleteLogin,
    DeleteAuthMethod,
    DeleteBindingRule,
    ListBindingRules,
    SetAuthMethod,
    SetBindingRule,
    ShrinkAuthMethod,
)
from registry.features.acl.state.tokens import ListTokens
from registry.state.base import Refused
from registry.values.acl import ServiceIdentity, Token
from support.agents.state import Replica


def prepare_login(replica: Replica, locality: str = "local") -> CompleteLogin:
    method = replica.apply(SetAuthMethod(method=AclAuthMethod(name="m", token_locality=locality)))
    rule = replica.apply(SetBindingRule(rule=BindingRule(auth_method="m")))
    token = Token(auth_method="m", service_identities=(ServiceIdentity("web"),))
    return CompleteLogin(token=token, method_index=method.modify_index, rules=(rule,))


def test_a_rule_that_was_deleted_meanwhile_gives_no_token() -> None:
    replica = Replica()
    login = prepare_login(replica)
    assert isinstance(replica.apply(login), Token)
    replica.apply(DeleteBindingRule(id=login.rules[0].id))
    assert isinstance(replica.apply(login), Refused)


def test_restored_tokens_are_deleted_in_groups() -> None:
    original = Replica()
    replica = Replica()
    original.apply_all([prepare_login(original)] * (GROUP_MAX + 1))
    replica.restore(original.dump())
    assert replica.apply(ShrinkAuthMethod(name="m")) is True
    assert (len(replica.ask(ListTokens())), replica.ask(ListBindingRules())) == (1, [])


def test_a_secondary_datacenter_keeps_the_tokens_of_the_primary() -> None:
    replica = Replica()
    for locality in ("global", "local"):
        replica.apply(prepare_login(replica, locality))
    replica.apply(DeleteAuthMethod(name="m", only_local=True))
    assert [token.local for token in replica.ask(ListTokens())] == [False]
