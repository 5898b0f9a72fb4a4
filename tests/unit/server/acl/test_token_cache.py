"""A server keeps the compiled permissions of live tokens, and drops those of deleted tokens."""

from unittest.mock import Mock

from registry.server.acl.authorizer import Authorizer
from registry.state.acl.grants import PERMISSIONS_TOPIC, Grant
from support.agents.state import Replica


def test_short_lived_tokens_do_not_fill_the_cache() -> None:
    machine = Replica().machine
    grants = {f"lasting{number}": Grant(str(number)) for number in range(10)}
    authorizer = Authorizer(
        machine,
        Mock(find=grants.get),
        Mock(),
        None,
        datacenter="dc1",
        default_policy="deny",
        key_list_policy=False,
    )
    lasting = {token: authorizer.resolved(token) for token in grants}
    for number in range(200):
        token = f"brief{number}"
        grants[token] = Grant(token)
        authorizer.resolved(token)
        del grants[token]
        machine.topics.publish(frozenset([PERMISSIONS_TOPIC]))
    assert len(authorizer._known) <= 2 * len(lasting) + 1
    assert all(authorizer.resolved(token) is known for token, known in lasting.items())
