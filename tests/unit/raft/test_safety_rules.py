"""Leaving out safety rules (`support.safety_rules`)."""

from __future__ import annotations

import pytest

from mutations.runner import ROOT, NotCaughtError, violation
from mutations.table import RULES, Rule
from registry.raft.core import RaftCore
from support.safety_rules import without


@pytest.mark.parametrize("rule", RULES)
def test_each_rule_can_be_left_out(rule: str) -> None:
    functions = [function for function, _, _ in RULES[rule].edits]
    original = [function.__code__ for function in functions]
    with without(rule):
        assert all(f.__code__ != code for f, code in zip(functions, original, strict=True))
    assert [function.__code__ for function in functions] == original


@pytest.mark.parametrize(("snippet", "count"), [("no such text", 0), ("self", 4)])
def test_an_edit_that_does_not_fit_is_reported(
    snippet: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    edit = (RaftCore._leader_or_raise, snippet, "pass")
    monkeypatch.setitem(RULES, "R-0", Rule("nothing", [edit], ""))
    with pytest.raises(LookupError, match=f"leave out R-0: .* not {count} times"), without("R-0"):
        pass


def test_each_named_test_exists() -> None:
    for rule in RULES.values():
        if isinstance(rule.catcher, str):
            file, *_, name = rule.catcher.partition("[")[0].split("::")
            assert f"def {name}(" in (ROOT / "tests/unit" / file).read_text()


@pytest.mark.parametrize(("status", "output"), [(0, ""), (1, "FAILED NameError"), (2, "usage")])
def test_only_a_violation_is_a_catch(status: int, output: str) -> None:
    with pytest.raises(NotCaughtError):
        violation(status, output, "^FAILED")
