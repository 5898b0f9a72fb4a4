"""The rules that name the cause of a failure, and no innocent change."""

from mutations.rule import Rule
from registry.features.timeline.hints import _scope_of
from registry.values.causes import _failed_zones

_TESTS = "features/console/test_causes.py::"

CAUSE_RULES = {
    "cause-similar-name": Rule(
        "a failure of orders is blamed on a key of orders-api",
        [(_scope_of, "owner[1]", "owner[1].partition('-')[0]")],
        _TESTS + "test_a_hint_is_a_recent_earlier_key_of_the_service",
    ),
    "cause-zone": Rule(
        "zones are blamed although all of them have failed",
        [(_failed_zones, "len(failed) == len(sizes)", "False")],
        _TESTS + "test_a_zone_is_the_cause_only_while_another_works",
    ),
}
