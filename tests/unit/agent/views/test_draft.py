"""From any earlier result, the steps of a server give an agent the latest one."""

import random
from typing import Any

import pytest

from registry.agent.views.draft import Draft
from registry.server.views.history import PIECE_BYTES, STEPS_MAX, History, pieces, size_of
from registry.server.views.rows import Content, Run, content_of, edits
from registry.state.base import Query, ReadResult
from registry.state.catalog.queries import ListServices
from registry.state.key_listings import KvKeys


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
async def test_any_earlier_result_is_brought_up_to_date(kind: type[Query]) -> None:
    rng = random.Random(1)
    rows = list[bytes]()
    known: list[tuple[bytes, Any]] = []
    history = History(await content(0, []))
    for index in range(1, 4 * STEPS_MAX):
        rows = random_change(rng, rows)
        value = rows if kind is KvKeys else {row.decode(): ["tag"] for row in rows}
        new = await content(index, value)
        history.advance(new, list(edits(history.content.rows, new.rows)))
        known.append((new.version.digest, value))
        assert history.size <= 2 * new.version.size
        for digest, old in known:
            draft = Draft(kind, old)
            for piece in pieces(0, history.steps_from(digest)):
                draft.add(piece)
            assert (draft.value, list(draft.value)) == (value, list(value))


async def test_only_the_changed_row_is_sent_and_a_whole_result_comes_in_pieces() -> None:
    rows = [b"%04d" % number * 250 for number in range(400)]
    old = await content(1, rows)
    new = await content(2, [*rows[:100], b"new", *rows[101:]])
    history = History(old)
    history.advance(new, list(edits(old.rows, new.rows)))
    assert history.steps_from(old.version.digest) == [[Run(0, 100), new.rows[100], Run(101, 299)]]
    whole = list(pieces(0, history.steps_from(b"unknown")))
    assert [row for piece in whole for row in piece.edits] == new.rows
    assert max(size_of(piece.edits) for piece in whole) < PIECE_BYTES + 2000
