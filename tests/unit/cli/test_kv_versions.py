"""`kv history`, `diff`, `rollback`, `purge` and `versioning`, against a real agent."""

from __future__ import annotations

import json
import re

import pytest

from registry.cli.commands import kv_versions
from registry.testing.command_line import RunCommand
from registry.testing.process import wait_until


@pytest.fixture
def kv(registry: RunCommand) -> RunCommand:
    wait_until(lambda: registry("kv", "versioning").status == 0, "versions of keys")
    return lambda *words, **more: registry("kv", *words, **more)


def test_a_prefix_is_listed_compared_and_rolled_back(
    kv: RunCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kv_versions, "PAGE_MAX", 1)
    assert 'Prefix "tour/": since index' in kv("versioning", "-add=tour/", "-age-max=90d").out
    kv("put", "tour/a", "one\ntwo")
    kv("put", "-reason=better", "tour/a", "one\nthree")
    kv("put", "tour/b", "\x1b[2J")
    newest, second, first = json.loads(kv("history", "-format=json", "tour/").out)
    line = kv("history", "tour/a", "-since=1h").out.splitlines()[1]
    assert re.split(r"\s{2,}", line)[2:] == ['"one\\nthree"', "127.0.0.1 via cli-node", "better"]
    assert "\x1b" not in kv("history", "tour/").out
    assert "raise -limit" in kv("history", "-limit=2", "tour/").err
    old = str(first["Index"])
    assert kv("history", f"-at={old}", "tour/a").out == "one\ntwo\n"
    assert kv("diff", "tour/a", old).out.splitlines() == [
        *(f"--- tour/a @{old}", f"+++ tour/a @{second['Index']}"),
        *("@@ -1,2 +1,2 @@", " one", "-two", "+three"),
    ]
    assert f"--- /dev/null\n+++ tour/b @{newest['Index']}" in kv("diff", "tour/", old).out
    assert kv("diff", "tour/", "0s").out == ""

    assert kv("rollback", "tour/", old, "-dry-run").out.endswith("Would roll back 2 keys\n")
    assert kv("rollback", "-reason=worse", "tour/", old).out.splitlines() == [
        f"set tour/a to its version of index {old}",
        "delete tour/b",
        "Success! Rolled back 2 keys",
    ]
    assert f"rollback to index {old}: worse" in kv("history", "-limit=1", "tour/b").out
    assert kv("rollback", "tour/", old).out == "Nothing differs\n"
    assert kv("purge", "tour/b").out == "Success! Erased the values of 1 version\n"
    assert "-partial leaves" in kv("rollback", "tour/b", str(newest["Index"])).err


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("history unversioned", "kv versioning -add=PREFIX"),
        ("diff unversioned 10m", "kv versioning -add=PREFIX"),
        ("diff config/", "Missing FROM"),
        ("diff config/ soon", "use an index, a duration"),
        ("diff config/ 2d", "begin at index"),
        ("diff config/ r999", "use an index"),
        ("rollback config/ 99999999999999999", "is not reached yet"),
        ("rollback / 10m", "Add -recurse"),
        ("history -at=10m config/", "need one key"),
        ("versioning -versions-max=1", "2 to 1000"),
        ("versioning -age-max=long", "a duration such as"),
    ],
)
def test_a_mistake_gets_one_line(kv: RunCommand, line: str, text: str) -> None:
    done = kv(*line.split())
    assert (done.status, done.err.count("\n")) == (1, 1)
    assert text in done.err
