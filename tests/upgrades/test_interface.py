"""What the last release offered is still there: the promise of `registry/docs/stability.md`."""

from __future__ import annotations

from support.upgrades.interface import (
    RECORD,
    next_major_changes,
    present,
    recorded,
    removed,
    unannounced,
)
from support.upgrades.stored import RELEASE


def test_nothing_of_a_release_is_removed() -> None:
    assert unannounced(removed(recorded(), present()), next_major_changes()) == []


def test_python_names_may_go_only_if_the_guide_has_them() -> None:
    gone = ["python registry.hooks.A", "python registry.hooks.A.run", "python registry.hooks.B: c"]
    table = "  | removed | instead |\n  |---|---|\n"
    assert unannounced(gone, f"{table}  | `A`, `B.c` | nothing |\n") == []
    assert unannounced([*gone, "command A"], f"{table}| `A`, `c` | |\n") == [gone[2], "command A"]
    assert unannounced(gone, f"`A` is new.\n{table}| `D` | `A`, `B` |\n\n| `A` | |\n") == gone


def test_a_field_or_flag_may_go_only_where_the_guide_says() -> None:
    table = "| removed | instead |\n| `A` of `/v1/a/` | `B` |\n| `-a` of `kv get` | |\n"
    kept = ["body PUT /v1/b: A", "body PUT /v1/a/b: B", "route PUT /v1/a/", "command kv put: -a"]
    kept += ["command kv get", "python registry.hooks.A"]
    assert unannounced(["response GET /v1/a/b: A", "command kv get: -a", *kept], table) == kept


def test_this_release_is_recorded() -> None:
    remedy = "run: PYTHONPATH=tests python -m support.upgrades.interface"
    assert RECORD.read_text().startswith(f"# Release {RELEASE},"), remedy
    kinds = {thing.split()[0] for thing in recorded()}
    assert kinds == {"route", "body", "response", "command", "setting", "metric", "python"}


def test_a_removal_is_named_and_an_addition_is_not() -> None:
    old = {"command lock": {"-n", "-try"}, "command rtt": set()}
    new = {"command lock": {"-n", "-new"}, "command new": set[str]()}
    assert removed(old, new) == ["command rtt", "command lock: -try"]
