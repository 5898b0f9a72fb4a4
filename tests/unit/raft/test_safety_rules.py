"""Leaving out safety rules in this process (`support.runs.safety_rules`) and in a copy."""

from pathlib import Path

import pytest

from mutations.edits import ROOT, copy_without, edited_files
from mutations.rule import Rule
from mutations.runner import NotCaughtError, run_in, violation
from mutations.table import RULES
from registry.raft.core import RaftCore
from support.runs.safety_rules import without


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


def test_several_edits_of_one_file_change_nothing_else(monkeypatch: pytest.MonkeyPatch) -> None:
    edits = [
        (RaftCore.tick, "for _ in range(n):", "n += 1\n    for _ in range(n):"),
        (RaftCore._become_leader, "votes-won", "won"),
    ]
    monkeypatch.setitem(RULES, "R-0", Rule("nothing", edits, ""))
    path = Path("registry/raft/core.py")
    text = (ROOT / path).read_text().replace('"votes-won"', '"won"')
    text = text.replace("for _ in range(n):", "n += 1\n        for _ in range(n):")
    assert edited_files("R-0") == {path: text}


def test_a_run_imports_the_edited_copy_or_is_rejected() -> None:
    show = "inspect", "registry.raft.replica:Replica.truncate"
    with copy_without("R-40") as copy:
        assert "if False:" in run_in(copy, *show)[1]
        (copy / "registry").rename(copy / "hidden")
        with pytest.raises(NotCaughtError, match="did not import the package"):
            run_in(copy, *show)
    assert "if False:" not in (ROOT / "registry/raft/replica.py").read_text()


def test_each_named_test_exists() -> None:
    for rule in RULES.values():
        if isinstance(rule.catcher, str):
            file, *_, name = rule.catcher.partition("[")[0].split("::")
            assert f"def {name}(" in (ROOT / "tests/unit" / file).read_text()


@pytest.mark.parametrize(("status", "output"), [(0, ""), (1, "FAILED NameError"), (2, "usage")])
def test_only_a_violation_is_a_catch(status: int, output: str) -> None:
    with pytest.raises(NotCaughtError):
        violation(status, output, "^FAILED")
