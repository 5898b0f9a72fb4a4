"""What the last release offered is still there: the promise of `registry/docs/stability.md`."""

from support.upgrades.interface import (
    RECORD,
    present,
    recorded,
    removed,
)


def test_nothing_of_a_release_is_removed() -> None:
    remedy = f"if it was provisional, say so in the changelog, and delete it from {RECORD.name}"
    assert removed(recorded(), present()) == [], remedy
    kinds = {thing.split()[0] for thing in recorded()}
    assert kinds == {"route", "body", "response", "command", "setting", "metric", "python"}


def test_a_removal_is_named_and_an_addition_is_not() -> None:
    old = {"command lock": {"-n", "-try"}, "command rtt": set()}
    new = {"command lock": {"-n", "-new"}, "command new": set[str]()}
    assert removed(old, new) == ["command rtt", "command lock: -try"]
