"""The table of views stays within its memory, whatever clients ask for."""

from registry.agent.views.table import ViewTable
from registry.server.views.messages import VIEWS_MAX

MEMORY = 1 << 20


def put(
    table: ViewTable[str], name: str, size: int, now_s: float = 0, *, is_reserved: bool = False
) -> None:
    known = table.get((name.encode(), ""))
    table.put(
        (name.encode(), ""), known or name, size, now_s, is_empty=not size, is_reserved=is_reserved
    )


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


def fill(table: ViewTable[str], prefix: str, now_s: float, *, is_reserved: bool) -> int:
    """Add more views than fit, and return how many of them stay."""
    for number in range(100):
        put(table, f"{prefix}{number}", 5000, now_s, is_reserved=is_reserved)
    return sum(each.startswith(prefix) for each in table)


def test_the_reserve_is_half_and_either_side_can_use_all() -> None:
    table = ViewTable[str](MEMORY, lambda view: None)
    assert fill(table, "app", 0, is_reserved=False) == 28
    assert fill(table, "dns", 1, is_reserved=True) == 28
    assert fill(table, "later", 2, is_reserved=False) == 14


def test_views_in_use_stay_although_they_exceed_the_reserve() -> None:
    table = ViewTable[str](MEMORY, lambda view: None)
    names = [f"dns{number}" for number in range(20)]
    for name in names:
        put(table, name, 5000, is_reserved=True)
    for number in range(50):
        put(table, f"app{number}", 5000, number)
        assert set(names) <= set(table)
        for name in names:
            table.use((name.encode(), ""), number + 0.5)
