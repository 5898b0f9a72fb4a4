"""The table of views stays within its memory, whatever clients ask for."""

from __future__ import annotations

from contextvars import Context

from registry.agent.views.table import ViewTable
from registry.runtime.shares import caller_at, current_caller
from registry.server.views.messages import VIEWS_MAX

MEMORY = 1 << 20


def put(table: ViewTable[str], name: str, size: int, now_s: float = 0) -> None:
    known = table.get((name.encode(), ""))
    table.put((name.encode(), ""), known or name, size, now_s, is_empty=not size)


def test_the_least_recently_used_view_is_dropped_and_a_change_is_no_use() -> None:
    dropped: list[str] = []
    table = ViewTable[str](MEMORY, dropped.append)
    for name in "abc":
        put(table, name, 45_000)
    table.use((b"a", ""), 0)
    put(table, "b", 45_001)
    put(table, "d", 45_000)
    assert dropped == ["b"]
    assert table.bytes <= MEMORY


def test_names_that_do_not_exist_displace_only_each_other() -> None:
    table = ViewTable[str](MEMORY, lambda view: None)
    put(table, "web", 1000)
    for number in range(2000):
        put(table, f"random{number}", 0)
    assert table.get((b"web", "")) == "web"
    assert table.bytes < MEMORY // 4


def test_a_view_that_outgrows_the_limit_leaves_alone() -> None:
    table = ViewTable[str](MEMORY, lambda view: None)
    put(table, "small", 10)
    put(table, "growing", 10)
    put(table, "growing", MEMORY)
    assert list(table) == ["small"]


def test_no_memory_allows_more_views_than_a_server_accepts() -> None:
    table = ViewTable[str](1 << 40, lambda view: None)
    for number in range(2 * VIEWS_MAX):
        put(table, str(number), number % 2)
    assert len(table) == VIEWS_MAX


def test_unused_views_are_found() -> None:
    table = ViewTable[str](MEMORY, lambda view: None)
    put(table, "a", 10, now_s=1)
    put(table, "b", 10, now_s=2)
    table.use((b"a", ""), 9)
    assert (table.oldest_unused(2), table.oldest_unused(5)) == (None, "b")


def test_a_token_displaces_only_its_own_views() -> None:
    table = ViewTable[str](MEMORY, lambda view: None)
    put(table, "web", 1000)
    for number in range(500):
        table.put((b"%d" % number, "loud"), "noise", 100, 0, is_empty=False)
    assert (table.get((b"web", "")), table.get((b"0", "loud"))) == ("web", None)


def test_an_address_cannot_displace_a_view_that_another_one_uses() -> None:
    table = ViewTable[str](MEMORY, lambda view: None)
    loud, quiet = Context(), Context()
    loud.run(current_caller.set, caller_at("10.0.0.1"))
    quiet.run(current_caller.set, caller_at("10.0.0.2"))
    for name in ("web", "db"):
        loud.run(put, table, name, 1000)
    for caller in (quiet, loud):
        caller.run(table.use, (b"web", ""), 0)
    put(table, "web", 1001)
    for number in range(500):
        loud.run(put, table, str(number), 100)
    assert (table.get((b"web", "")), table.get((b"0", ""))) == ("web", None)
