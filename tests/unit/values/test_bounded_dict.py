"""A bounded dictionary stays within its size."""

from registry.values.sizes.bounded_dict import BoundedDict


def test_the_oldest_written_entry_makes_room() -> None:
    entries = BoundedDict[str, int](3)
    entries.update(a=1, b=2, c=3)
    entries["a"] = 4
    assert entries["b"] == 2
    entries["d"] = 5
    assert list(entries.items()) == [("c", 3), ("a", 4), ("d", 5)]
    assert (entries.popitem(), entries.pop("c"), entries.size) == (("d", 5), 3, 1)
    entries.clear()
    assert (entries, entries.size) == ({}, 0)


def test_the_least_recently_used_entries_make_room() -> None:
    cache = BoundedDict[str, str](100)
    for key in "abc":
        assert not cache.put(key, key, 30)
    cache.use("a")
    assert cache.put("d", "d", 30)
    assert not cache.put("d", "d", 40)
    assert cache.put("e", "e", 101)
    assert [cache.use(key) for key in "abcde"] == ["a", None, "c", "d", None]
    assert cache.size == 100
