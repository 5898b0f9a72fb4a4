"""`kv history`, `rollback` and `purge`, against a real agent."""

import json
import re

import pytest

from registry.cli.commands import kv_versions
from registry.testing.command_line import RunCommand


@pytest.fixture
def kv(registry: RunCommand) -> RunCommand:
    return lambda *words, **more: registry("kv", *words, **more)


def test_a_prefix_is_listed_and_rolled_back(
    kv: RunCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kv_versions, "PAGE_MAX", 1)
    kv("put", "config/tour/a", "one\ntwo")
    kv("put", "-reason=better", "config/tour/a", "one\nthree")
    kv("put", "config/tour/b", "\x1b[2J")
    newest, _, first = json.loads(kv("history", "-format=json", "config/tour/").out)
    line = kv("history", "config/tour/a", "-since=1h").out.splitlines()[1]
    assert re.split(r"\s{2,}", line)[2:] == ['"one\\nthree"', "127.0.0.1 via cli-node", "better"]
    assert "\x1b" not in kv("history", "config/tour/").out
    assert "raise -limit" in kv("history", "-limit=2", "config/tour/").err
    old = str(first["Index"])
    assert kv("history", f"-at={old}", "config/tour/a").out == "one\ntwo\n"

    assert kv("rollback", "config/tour/", old, "-dry-run").out.endswith("Would roll back 2 keys\n")
    assert kv("rollback", "-reason=worse", "config/tour/", old).out.splitlines() == [
        f"set config/tour/a to its version of index {old}",
        "delete config/tour/b",
        "Success! Rolled back 2 keys",
    ]
    assert f"rollback to index {old}: worse" in kv("history", "-limit=1", "config/tour/b").out
    assert kv("rollback", "config/tour/", old).out == "Nothing differs\n"
    assert kv("purge", "config/tour/b").out == "Success! Erased the values of 1 version\n"
    assert "-partial leaves" in kv("rollback", "config/tour/b", str(newest["Index"])).err


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("history unversioned", "kv_versions.prefixes"),
        ("rollback unversioned 10m", "kv_versions.prefixes"),
        ("rollback config/", "Missing POINT"),
        ("rollback config/ soon", "use an index, a duration"),
        ("rollback config/ 2d", "begin at index"),
        ("rollback config/ 99999999999999999", "is not reached yet"),
        ("rollback / 10m", "Add -recurse"),
        ("history -at=10m config/", "need one key"),
    ],
)
def test_a_mistake_gets_one_line(kv: RunCommand, line: str, text: str) -> None:
    done = kv(*line.split())
    assert (done.status, done.err.count("\n")) == (1, 1)
    assert text in done.err
