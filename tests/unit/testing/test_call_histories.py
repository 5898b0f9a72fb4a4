"""The search accepts right histories of locks and transactions, and rejects wrong ones."""

import pytest

from support.loads.linearizability import NEVER, Call, Step, explain_calls
from support.porcupine import Porcupine

LOCK = Step("lock", "a", "1", "s")
STEAL = Step("lock", "a", "2", "t")
END = Step("destroy", session="s")
MISSING = Step("expect", "a")
WRITE = Step("set", "b", "1")
WRITTEN = Step("expect", "b", content=("1", ""))
LOCKED = [Call((Step("create", session="s"), Step("create", session="t"), LOCK), 0, 1)]
TXN = Call((Step("delete", "a"), WRITE), 2, NEVER)
LOST = [Call((Step("set", "a", str(number)),), 0, NEVER) for number in range(50)]
RIGHT_AND_WRONG = {
    "two holders": ([], Call((STEAL,), 2, 3, True), Call((STEAL,), 2, 3)),
    "early expiry": ([Call((END,), 5, NEVER)], Call((STEAL,), 6, 7), Call((STEAL,), 2, 3)),
    "ended session": ([Call((END,), 2, 3)], Call((LOCK,), 2, 5), Call((LOCK,), 4, 5)),
    "outdated cas": ([], Call((MISSING, WRITE), 0, 3), Call((MISSING, WRITE), 2, 3)),
    "refusal without cause": ([], Call((LOCK,), 2, 3), Call((LOCK,), 2, 3, True)),
    "two lost answers": (
        [Call((END,), 2, NEVER), Call((STEAL,), 4, NEVER)],
        Call((Step("expect", "a", content=("2", "t")),), 5, 6),
        Call((Step("expect", "a", content=("2", "t")),), 2, 3),
    ),
    "half a transaction": (
        [TXN, Call((MISSING,), 3, 4)],
        Call((WRITTEN,), 5, 6),
        Call((Step("expect", "b"),), 5, 6),
    ),
}


@pytest.mark.parametrize("name", RIGHT_AND_WRONG)
def test_the_last_call_decides(name: str) -> None:
    before, right, wrong = RIGHT_AND_WRONG[name]
    assert explain_calls([*LOCKED, *before, right]) is None
    assert "no order explains" in str(explain_calls([*LOCKED, *before, wrong]))


def test_an_unfinished_search_is_no_pass() -> None:
    assert "undecided" in str(explain_calls(LOCKED, tries_max=0))


@pytest.mark.slow
@pytest.mark.parametrize("name", RIGHT_AND_WRONG)
def test_porcupine_decides_the_same(name: str) -> None:
    before, right, wrong = RIGHT_AND_WRONG[name]
    histories = {"right": [*LOCKED, *before, right], "wrong": [*LOCKED, *before, wrong]}
    assert Porcupine().judge(histories) == {"right": "Ok", "wrong": "Illegal"}


@pytest.mark.slow
def test_porcupine_is_not_held_up_by_many_calls_that_were_lost() -> None:
    histories = {"outage": [*LOST, Call((MISSING,), 1, 2)]}
    assert Porcupine().judge(histories, seconds=10) == {"outage": "Ok"}


@pytest.mark.slow
def test_an_unfinished_search_of_porcupine_is_no_pass() -> None:
    histories = {"hard": [*LOST, Call((WRITTEN,), 1, 2)]}
    assert Porcupine().judge(histories, seconds=0.05) == {"hard": "Unknown"}
