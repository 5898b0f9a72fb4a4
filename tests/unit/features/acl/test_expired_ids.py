"""An expired token may be stored for another day. From level 6, its ids are free meanwhile."""

import pytest

from registry.features.acl.state.bootstrap import BootstrapAcl
from registry.features.acl.state.legacy import SetLegacyToken
from registry.features.acl.state.tokens import (
    CreateToken,
    DeleteExpiredTokens,
    GetOwnToken,
    ListTokens,
)
from registry.state.acl.setup import SetUpAcl
from registry.state.base import Command, Refused
from registry.state.level import RaiseLevel
from registry.values.acl import Token
from support.agents.state import Replica

ACCESSOR, SECRET, OTHER = (f"{digit * 8}-7e41-4c1d-9a55-0123456789ab" for digit in "abc")
HOUR_MS = 3_600_000


def create(accessor: str = "", secret: str = "", hours: int = 0) -> CreateToken:
    token = Token(accessor_id=accessor, secret_id=secret)
    return CreateToken(token=token, ttl_ns=hours * HOUR_MS * 1_000_000)


def with_token(level: int, age_ms: int) -> Replica:
    """Return a state with a token that was created for one hour."""
    replica = Replica()
    replica.apply_all([RaiseLevel(to=level), SetUpAcl(), create(ACCESSOR, SECRET, hours=1)])
    replica.now_ms += age_ms
    return replica


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(create(ACCESSOR, SECRET), id="both"),
        pytest.param(create(ACCESSOR, OTHER), id="accessor"),
        pytest.param(create(ACCESSOR.upper(), OTHER), id="accessor-in-capitals"),
        pytest.param(create(OTHER, SECRET), id="secret"),
        pytest.param(create(SECRET, ACCESSOR), id="swapped"),
        pytest.param(BootstrapAcl(secret=SECRET), id="bootstrap"),
        pytest.param(SetLegacyToken(secret=SECRET), id="legacy"),
    ],
)
@pytest.mark.parametrize(
    ("level", "age_ms", "is_accepted"),
    [(6, 12 * HOUR_MS, True), (6, HOUR_MS - 1, False), (5, 12 * HOUR_MS, False)],
)
def test_only_the_ids_of_an_expired_token_can_be_used_again(
    command: Command, level: int, age_ms: int, is_accepted: bool
) -> None:
    replica = with_token(level, age_ms)
    old = replica.ask(GetOwnToken(secret=SECRET))
    assert isinstance(replica.apply(command), Refused) is not is_accepted
    stored = replica.ask(ListTokens())
    assert (len(stored), old in stored) == (2, not is_accepted)  # with the anonymous token
    replica.apply(DeleteExpiredTokens())
    assert not is_accepted or replica.ask(ListTokens()) == stored


def test_a_refused_creation_keeps_the_expired_token() -> None:
    """The clock may be wrong, and the token is then valid again later."""
    replica = with_token(6, 12 * HOUR_MS)
    assert isinstance(replica.apply(create(ACCESSOR, "no uuid")), Refused)
    assert replica.ask(GetOwnToken(secret=SECRET)).accessor_id == ACCESSOR
