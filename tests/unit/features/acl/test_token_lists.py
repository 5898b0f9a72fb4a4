"""A list of tokens reads each token and each linked policy once."""

from unittest.mock import Mock

import pytest

from registry.features.acl.state.policies import SetPolicy
from registry.features.acl.state.tokens import CreateToken, ListTokens
from registry.state.acl.setup import SetUpAcl
from registry.values.acl import AclLink, Policy, Token
from support.agents.state import Replica


@pytest.mark.parametrize("is_filtered", [False, True])
def test_the_lookups_do_not_grow_with_the_tokens(is_filtered: bool) -> None:
    replica = Replica()
    replica.apply(SetUpAcl())
    policy = replica.apply(SetPolicy(policy=Policy(name="team")))
    token = Token(policies=(AclLink(name="team"),))
    made = [replica.apply(CreateToken(token=token)) for _ in range(50)]
    reader = Mock(wraps=replica.machine.reader)
    _, listed = ListTokens(policy=policy.id if is_filtered else "").run(reader)
    assert [it for it in listed if it.policies] == sorted(made, key=lambda it: it.accessor_id)
    assert reader.get.call_count <= 4  # the policy, and three indexes
