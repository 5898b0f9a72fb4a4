"""The vote about a name conflict."""

from __future__ import annotations

import pytest

from registry.membership.serf.conflict import Vote
from registry.membership.serf.messages import (
    ConflictResponse,
    JoinIntent,
    encode,
    encode_unknown_member,
)
from registry.values.members import Member

OURS = b"\x0a\0\0\1"
THEIRS = b"\x0a\0\0\2"


def answer(address: bytes, port: int = 7946) -> bytes:
    return encode(ConflictResponse(Member("beta", "", port), address))


@pytest.mark.parametrize(
    ("answers", "won"),
    [
        pytest.param([], False, id="no answers"),
        pytest.param([answer(OURS)], True, id="the only one is for us"),
        pytest.param([answer(THEIRS)], False, id="the only one is not"),
        pytest.param([answer(OURS, 1)], False, id="another port"),
        pytest.param([answer(OURS), answer(THEIRS)], False, id="half is no majority"),
        pytest.param([answer(OURS), answer(OURS), answer(THEIRS)], True, id="majority"),
        pytest.param(
            [answer(OURS), encode_unknown_member()], False, id="one does not know the name"
        ),
        pytest.param(
            [answer(OURS), b"\x99", encode(JoinIntent(1, "x"))], True, id="invalid answers"
        ),
    ],
)
def test_a_vote_needs_a_majority_of_the_answers(answers: list[bytes], won: bool) -> None:
    vote = Vote(OURS, 7946)
    for payload in answers:
        vote.count(payload)
    assert vote.is_won is won
