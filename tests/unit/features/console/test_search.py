"""Search in keys and values gives the same results with and without cached text."""

from __future__ import annotations

import random
import sys
from itertools import pairwise

import pytest

from registry.features.console.state import search as module
from registry.features.console.state.search import (
    KEY_KINDS,
    UNREAD,
    Hit,
    KvSearch,
    Parts,
    SearchHits,
    SearchPart,
    folded,
    forget_changed,
    read_missing,
    search,
)
from registry.state.kv import KvDelete, KvDeleteTree, KvSet
from registry.state.topics import Topic
from support.agents.state import Replica


def filled(**values: bytes) -> Replica:
    replica = Replica()
    replica.apply_all([KvSet(key=key.encode(), value=value) for key, value in values.items()])
    return replica


def keys(found: SearchHits) -> list[bytes]:
    return [hit.key for hit in found.hits]


def read(replica: Replica, parts: Parts = UNREAD, **limits: int) -> list[SearchPart]:
    cached: list[SearchPart] = []
    read_missing(parts, replica.machine.reader, cached.extend, **limits)
    return cached


def changes_of(replica: Replica) -> set[Topic]:
    """The topics of all keys and trees that change from now on."""
    changed: set[Topic] = set()

    def note(topics: frozenset[Topic]) -> None:
        changed.update(topic for topic in topics if topic[0] in KEY_KINDS)

    replica.machine.topics.listen(note)
    return changed


def test_names_come_before_values_and_case_does_not_matter() -> None:
    replica = filled(a=b"port of WEB", b=b"nothing", web=b"x", z_Web=b"web")
    found = replica.ask(KvSearch(text="wEb"))
    assert found.hits == (Hit(b"web"), Hit(b"z_Web", "web"), Hit(b"a", "port of WEB"))
    assert not found.more


def test_a_search_can_be_limited_to_names_values_or_a_prefix() -> None:
    replica = filled(a=b"web", web=b"x")
    assert keys(replica.ask(KvSearch(text="web", in_values=False))) == [b"web"]
    assert keys(replica.ask(KvSearch(text="web", in_names=False))) == [b"a"]
    assert keys(replica.ask(KvSearch(text="web", prefix=b"a"))) == [b"a"]
    assert replica.ask(KvSearch(text="")) == SearchHits((), more=False)


@pytest.mark.parametrize("limit", [1, 2, 3])
def test_the_result_says_whether_there_are_more_hits(limit: int) -> None:
    found = filled(a1=b"", a2=b"", b=b"a").ask(KvSearch(text="a", limit=limit))
    assert keys(found) == [b"a1", b"a2", b"b"][:limit]
    assert found.more == (limit < 3)


def test_values_that_are_not_text_are_skipped() -> None:
    replica = filled(a=b"web\xff", b=b"web\x00", c=b"web")
    assert keys(replica.ask(KvSearch(text="web"))) == [b"c"]


def test_a_match_does_not_span_two_values_or_names() -> None:
    replica = filled(a=b"x", b=b"y")
    for text in ("a\0b", "x\0y", "\0", "ab", "xy"):
        assert keys(replica.ask(KvSearch(text=text))) == []


def test_the_excerpt_keeps_the_original_case() -> None:
    value = "ä" * 200 + "İ Grüße AUS Köln" + "ö" * 200
    (hit,) = filled(a=value.encode()).ask(KvSearch(text="grüsse aus".replace("ss", "ß"))).hits
    assert hit.excerpt is not None
    assert "Grüße AUS Köln" in hit.excerpt
    assert hit.excerpt.startswith("…ä")
    assert hit.excerpt.endswith("ö…")
    assert len(hit.excerpt) < 150


def test_lower_case_text_has_the_same_length() -> None:
    every = "".join(map(chr, range(sys.maxunicode + 1)))
    assert len(folded(every)) == len(every)


def test_a_name_that_is_not_text_is_found() -> None:
    replica = Replica()
    replica.apply(KvSet(key=b"\xffweb\x00\x00"))
    assert keys(replica.ask(KvSearch(text="WEB"))) == [b"\xffweb\x00\x00"]


def test_cached_text_gives_the_same_results_as_the_store(monkeypatch: pytest.MonkeyPatch) -> None:
    """After any changes, and for any amount of cached text."""
    monkeypatch.setattr(module, "PART_KEYS", 4)
    monkeypatch.setattr(module, "PART_TEXT", 30)
    rng = random.Random(5)
    replica, cached = Replica(), UNREAD
    changed = changes_of(replica)
    for _ in range(300):
        key = b"%d/%d" % (rng.randrange(10), rng.randrange(20))
        command = rng.choice(
            [KvSet(key=key, value=b"v%d" % rng.randrange(100))] * 8
            + [KvDelete(key=key), KvDeleteTree(prefix=key[: rng.randrange(1, 4)])]
        )
        replica.apply(command)
        if rng.random() < 0.3:
            continue
        cached = read(replica, forget_changed(cached, changed), text_max=rng.choice([50, 10_000]))
        changed.clear()
        assert cached[0].start == b""
        assert cached[-1].stop is None
        assert all(one.stop == other.start for one, other in pairwise(cached))
        for text in ("1", "/1", "v7"):
            query = KvSearch(text=text, prefix=rng.choice([b"", b"3", b"3/1"]), limit=7)
            assert search(query, cached, replica.machine.reader) == replica.ask(query)


def test_deleting_a_large_tree_drops_its_cached_text(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PART_KEYS", 10)
    replica = Replica()
    names = [b"%s/%04d" % (top, at) for top in (b"a", b"b") for at in range(600)]
    replica.apply_all([KvSet(key=name) for name in names])
    cached = read(replica)
    changed = changes_of(replica)
    replica.apply(KvDeleteTree(prefix=b"a/"))
    cached = list(forget_changed(cached, changed))
    assert 60 <= sum(part.text is None for part in cached) <= 61
    assert keys(search(KvSearch(text="/0001"), cached, replica.machine.reader)) == [b"b/0001"]


def test_an_interrupted_read_keeps_the_parts_read_so_far(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "PART_KEYS", 1)
    replica = filled(a=b"", b=b"", c=b"")

    class Failing:
        get = replica.machine.reader.get
        scans = 0

        def scan(self, *bounds: bytes | None, **more: int | bool | None) -> object:
            self.scans += 1
            if self.scans > 2:
                raise InterruptedError
            return replica.machine.reader.scan(*bounds, **more)  # type: ignore[arg-type]

    cached: list[SearchPart] = []
    with pytest.raises(InterruptedError):
        read_missing(UNREAD, Failing(), cached.extend)  # type: ignore[arg-type]
    assert [(part.start, part.text is None) for part in cached] == [
        (b"", False), (b"b", False), (b"c", True),
    ]  # fmt: skip
    assert keys(search(KvSearch(text="c"), cached, replica.machine.reader)) == [b"c"]
