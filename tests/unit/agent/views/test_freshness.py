"""The rule for whether a kept result may answer, and the age that it is given."""

import math
from typing import Any, cast

import pytest

from registry.agent.views.freshness import CURRENT, RequiredFreshness, may_answer
from registry.agent.views.view import View
from registry.state.base import CachePolicy, Query, ReadOptions, ReadResult
from registry.state.kv import KvGet

#: The read, what is proved of the result, its age, and whether it may answer.
TABLE = """
    default               stale       0    no
    default               default     0    yes
    default               consistent  0    yes
    consistent            stale       0    no
    consistent            default     0    no
    consistent            consistent  0    yes
    consistent,cached     stale       0    no
    stale                 stale       999  yes
    stale                 default     0    yes
    stale,max=2           stale       2    yes
    stale,max=2           stale       2.1  no
    stale,max=0           stale       0.1  no
    default,cached        stale       999  yes
    stale,cached,max=2    stale       2    yes
    stale,cached,max=2    stale       3    no
    default,cached,ttl=5  stale       5    yes
    default,cached,ttl=5  stale       6    no
    stale,max=9,ttl=5     stale       6    no
"""


@pytest.mark.parametrize("row", [" ".join(each.split()) for each in TABLE.strip().splitlines()])
def test_the_rule(row: str) -> None:
    read, proved, age_s, expected = row.split()
    mode, *more = read.split(",")
    given = dict(each.partition("=")[::2] for each in more)
    max_stale_ms = int(given["max"]) * 1000 if "max" in given else None
    options = ReadOptions(mode=mode, max_stale_ms=max_stale_ms)
    freshness = RequiredFreshness.of(options, is_cached="cached" in given)
    ttl_s = given.get("ttl", math.inf)
    assert may_answer(freshness, proved, float(age_s), True, float(ttl_s)) == (expected == "yes")
    assert not may_answer(freshness, proved, float(age_s), False, float(ttl_s))


@pytest.mark.parametrize(("contact_ms", "age_s"), [(0, 0), (200, 0), (3000, 3)])
def test_a_view_that_is_not_cached_has_the_age_of_a_cached_one(contact_ms: int, age_s: int) -> None:
    result = ReadResult(index=1, value=None, last_contact_ms=contact_ms)
    view = View(cast("Any", None), KvGet(key=b"a"), "", result)
    assert (view.age_s == 0, view.meets(CURRENT)) == (age_s == 0, age_s == 0)
    assert view.age_s >= age_s


def test_a_query_is_only_kept_by_its_own_declaration() -> None:
    class OtherGet(KvGet, frozen=True):
        pass

    assert (bool(KvGet.cache_policy), OtherGet.cache_policy) == (True, None)
    with pytest.raises(TypeError, match="must declare `waits_for` or `topics`"):

        class NeverOutdated(Query, frozen=True):
            cache_policy = CachePolicy()
