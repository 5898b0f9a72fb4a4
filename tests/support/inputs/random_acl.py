"""Random commands of access control on a few ids and names, so that they affect each other."""

import random
from typing import Any, Final

from msgspec.structs import replace

from registry.features.acl.state import bootstrap, legacy, login, policies, tokens
from registry.features.acl.state.auth_methods import AclAuthMethod, BindingRule
from registry.state.acl import replicas, setup
from registry.state.base import Command
from registry.values.acl import AclLink, AclRole, Policy, Token
from support.agents.state import START_MS

ACL_IDS: Final = tuple(f"ac000000-0000-4000-8000-00000000000{number}" for number in range(2))
ACL_SECRETS: Final = tuple(each.replace("ac", "5e") for each in ACL_IDS)
ACL_NAMES: Final = ("a", "b")


def acl_history(rng: random.Random, count: int) -> list[Command]:
    """Commands with ids and times, as a leader would propose them."""
    return [
        replace(rng.choice(_one_of_each(rng, number)), now_ms=START_MS + number * 10_000)
        for number in range(count)
    ]


def _one_of_each(rng: random.Random, number: int) -> list[Command]:
    one = rng.choice
    some_id = one(ACL_IDS)
    secret = one(ACL_SECRETS)
    name = one(ACL_NAMES)
    new: dict[str, Any] = {
        "new_accessor": f"ad000000-0000-4000-8000-{number:012}",
        "new_secret": f"5f000000-0000-4000-8000-{number:012}",
    }
    links = ((), (AclLink(name=name),))
    policy = Policy(id=some_id, name=name, rules=one(("", 'acl = "read"')))
    role = AclRole(id=some_id, name=name, policies=one(links))
    token = Token(accessor_id=some_id, secret_id=secret, policies=one(links), roles=one(links))
    rule = BindingRule(auth_method=name, bind_type="role", bind_name=name)
    return [
        setup.SetUpAcl(master_secret=secret, **new),
        bootstrap.BootstrapAcl(**new),
        policies.SetPolicy(policy=replace(policy, id=one(("", some_id))), new_id=some_id),
        policies.SetRole(role=replace(role, id=one(("", some_id))), new_id=some_id),
        policies.DeletePolicy(id=some_id),
        policies.DeleteRole(id=some_id),
        tokens.CreateToken(token=replace(token, local=one((False, True))), ttl_ns=60 * 10**9),
        tokens.UpdateToken(token=token),
        tokens.CloneToken(accessor=some_id, **new),
        tokens.DeleteToken(accessor=some_id),
        tokens.DeleteExpiredTokens(),
        legacy.SetLegacyToken(secret=secret, rules=policy.rules, **new),
        legacy.DestroyLegacyToken(secret=secret),
        replicas.StoreReplicas(replicas=replicas.Replicas((policy,), (role,), (token,))),
        replicas.DropReplicas(kind="token", ids=(some_id,)),
        login.SetAuthMethod(method=AclAuthMethod(name=name, type="jwt")),
        login.DeleteAuthMethod(name=name),
        login.ShrinkAuthMethod(name=name),
        # A leader never gives the same new id to rules of two methods.
        login.SetBindingRule(rule=rule, new_id=ACL_IDS[ACL_NAMES.index(name)]),
        login.DeleteBindingRule(id=some_id),
        login.CompleteLogin(token=Token(auth_method=name), method_index=number, rules=(), **new),
        login.Logout(accessor=some_id),
    ]
