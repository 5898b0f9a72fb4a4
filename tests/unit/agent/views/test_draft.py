"""From any earlier result, the steps of a server give an agent the latest one."""

import random
from typing import Any

import pytest

from registry.agent.views.draft import Draft
from registry.server.views.history import PIECE_BYTES, STEPS_MAX, History, pieces, size_of
from registry.server.views.rows import Content, Run, content_of, edits_between
from registry.state.base import Query, ReadResult
from registry.state.catalog.health import ChecksInState
from registry.state.catalog.queries import ListServices
from registry.state.key_listings import KvKeys
from registry.state.lists.pages import Pages, encode_pages, page_decoder, pages_in
from registry.state.lists.sources import USUAL_BYTES
from registry.values.catalog import Check


async def content(index: int, value: Any) -> Content:
    return await content_of(ReadResult(index=index, value=value))


def random_change(rng: random.Random, rows: list[bytes]) -> list[bytes]:
    rows = [row for row in rows if rng.random() < 0.97]
    for _ in range(rng.randrange(4)):  # a row may also occur twice
        rows.insert(rng.randint(0, len(rows)), b"%d" % rng.randrange(300) * 40)
    if rng.random() < 0.1:
        rng.shuffle(rows)
    return rows


@pytest.mark.parametrize("kind", [KvKeys, ListServices])
async def test_any_earlier_result_is_brought_up_to_date(kind: type[Query], monkeypatch) -> None:
    monkeypatch.setattr("registry.state.lists.pages.PAGE_BYTES", 400)
    monkeypatch.setattr("registry.agent.views.draft.USUAL_BYTES", 400)
    monkeypatch.setattr("registry.agent.views.draft._PAGE_BYTES_MIN", 150)
    rng = random.Random(1)
    rows = list[bytes]()
    known: list[tuple[bytes, Any]] = []
    history = History(await content(0, []))
    for index in range(1, 4 * STEPS_MAX):
        rows = random_change(rng, rows)
        value = rows if kind is KvKeys else {row.decode(): ["tag"] for row in rows}
        new = await content(index, value)
        history.advance(new, await edits_between(history.content, new))
        known.append((new.version.digest, value))
        assert history.size <= 2 * new.version.size
        for at, (digest, old) in enumerate(known):
            draft = Draft(kind(), old)
            for piece in pieces(0, history.steps_from(digest)):
                draft.add(piece)
            assert (draft.value, list(draft.value)) == (value, list(value))
            if at % 2 and (pages := pages_in(draft.value)):  # continue from a result with pages
                known[at] = new.version.digest, draft.value
                assert list(pages.rows()) == value


async def test_unchanged_pages_stay_the_same() -> None:
    rows = [b"%04d" % number * 100 for number in range(1000)]
    old = await content(1, rows)
    value = await Pages(page_decoder(bytes), encode_pages(rows), is_shared=True).read_shared()
    new = await content(2, [*rows[:500], b"new", *rows[500:]])
    draft = Draft(KvKeys(), value)
    for piece in pieces(0, [await edits_between(old, new)]):
        draft.add(piece)
    assert len(set(value.pages.pieces) - set(draft.value.pages.pieces)) == 1
    assert list(pages_in(draft.value).rows()) == draft.value == [*rows[:500], b"new", *rows[500:]]


@pytest.mark.parametrize("shows_credentials", [False, True])
async def test_checks_with_credentials_are_not_cached_beyond_the_view(shows_credentials) -> None:
    checks = [Check(check_id="c", shows_credentials=shows_credentials)]
    draft = Draft(ChecksInState(state="any"), [])
    for piece in pieces(0, [await edits_between(await content(1, []), await content(2, checks))]):
        draft.add(piece)
    assert draft.value == checks
    assert (pages_in(draft.value) is None) == shows_credentials


async def test_a_page_that_overflows_does_not_shift_all_later_pages() -> None:
    rows = [b"%05d" % (10 * number) * 20 for number in range(6000)]
    old = await content(0, [])
    value: Any = []
    changed = []
    for index in range(1, 60):
        new = await content(index, rows)
        draft = Draft(KvKeys(), value)
        for piece in pieces(0, [await edits_between(old, new)]):
            draft.add(piece)
        if value:
            changed.append(len(set(draft.value.pages.pieces) - set(value.pages.pieces)))
        old, value = new, draft.value
        assert value == rows
        rows = sorted([*rows, b"%05d" % index * 21])
    assert max(changed) <= 3
    assert max(map(len, value.pages.pieces)) < 3 * USUAL_BYTES


async def test_only_the_changed_row_is_sent_and_a_whole_result_comes_in_pieces() -> None:
    rows = [b"%04d" % number * 250 for number in range(400)]
    old = await content(1, rows)
    new = await content(2, [*rows[:100], b"new", *rows[101:]])
    history = History(old)
    history.advance(new, await edits_between(old, new))
    assert history.steps_from(old.version.digest) == [[Run(0, 100), new.rows[100], Run(101, 299)]]
    whole = list(pieces(0, history.steps_from(b"unknown")))
    assert [row for piece in whole for row in piece.edits] == new.rows
    assert max(size_of(piece.edits) for piece in whole) < PIECE_BYTES + 2000


async def test_a_new_order_comes_in_pieces_of_few_runs() -> None:
    rows = [b"%04d" % number for number in range(1000)]
    steps = await edits_between(await content(1, rows), await content(2, rows[::-1]))
    assert max(len(piece.edits) for piece in pieces(0, [steps])) < 200
