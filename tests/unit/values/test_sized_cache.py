"""A cache stays within its bytes."""

from registry.values.sized_cache import SizedCache


def test_the_least_recently_used_entries_make_room() -> None:
    cache = SizedCache[str](100)
    for key in "abc":
        cache.put(key, key, 30)
    cache.get("a")
    cache.put("d", "d", 30)
    cache.put("d", "d", 40)
    cache.put("e", "e", 101)
    assert [cache.get(key) for key in "abcde"] == ["a", None, "c", "d", None]
    assert cache.size_bytes == 100
