"""The table of recent changes, and its answer when it does not go back far enough."""

from types import SimpleNamespace
from typing import Any

import pytest

from registry.state import kv, recent_changes
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.records import service_topic
from registry.state.kv import KvDeleteTree, KvSet
from registry.state.recent_changes import Followed, RecentChanges, RecentKind
from registry.state.recent_queries import Changed, ChangedAfter
from registry.state.topics import ALL, Topic, kv_topic, kv_tree_topic, table_topic
from registry.values.catalog import Service
from support.agents.state import Replica


def table(*batches: tuple[int, Topic]) -> RecentChanges:
    made = RecentChanges(10)
    for index, topic in batches:
        made.note(frozenset({topic}), index)
    return made


def after(made: RecentChanges, index: int, kind: RecentKind, name: bytes = b"") -> Any:
    return made.after(index, Followed(kind, name))


def test_the_latest_change_comes_first_and_once() -> None:
    made = table((11, kv_topic(b"a")), (12, kv_topic(b"b")), (13, kv_topic(b"a")))
    assert after(made, 10, "prefix") == (b"a", b"b")
    assert after(made, 11, "prefix") == (b"a", b"b")
    assert after(made, 12, "prefix") == (b"a",)
    assert after(made, 13, "prefix") == ()


def test_a_part_has_its_own_changes_only() -> None:
    made = table((11, kv_topic(b"a/b")), (12, service_topic("Web")), (13, table_topic("nodes")))
    assert after(made, 10, "key", b"a/b") == (b"a/b",)
    assert after(made, 10, "key", b"a/") == ()
    assert after(made, 10, "prefix", b"b") == ()
    assert after(made, 10, "service", b"WEB") == (b"web",)
    assert after(made, 10, "service", b"db") == ()
    assert after(made, 10, "services") == (b"web",)
    assert after(made, 10, "nodes") == ()


def test_changes_before_the_start_of_the_table_are_unknown() -> None:
    assert after(table(), 9, "prefix") is None
    assert after(table(), 10, "prefix") == ()


def test_a_full_table_drops_the_oldest_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recent_changes, "KEY_ROWS_MAX", 2)
    made = table(*((11 + at, kv_topic(b"%d" % at)) for at in range(4)))
    assert after(made, 11, "prefix") is None
    assert after(made, 12, "prefix") == (b"3", b"2")
    assert after(made, 10, "services") == (), "keys do not displace services"


def test_replacing_the_state_clears_the_table() -> None:
    made = table((11, kv_topic(b"a")), (12, ALL))
    assert after(made, 11, "prefix") is None
    assert after(made, 11, "services") is None
    assert after(made, 12, "prefix") == ()


@pytest.mark.parametrize(
    ("kind", "name", "is_unknown"),
    [
        ("prefix", b"", True),
        ("prefix", b"a/b/", True),
        ("prefix", b"a/b/c/", True),
        ("prefix", b"b", False),
        ("key", b"a/b/c", True),
        ("key", b"a/", False),
    ],
)
def test_changes_in_a_deleted_tree_are_unknown(
    kind: RecentKind, name: bytes, is_unknown: bool
) -> None:
    made = table((11, kv_tree_topic(b"a/b/")))
    assert after(made, 10, kind, name) == (None if is_unknown else ())
    assert after(made, 11, kind, name) == ()


def test_the_state_machine_fills_the_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kv, "TREE_KEYS_MAX", 1)
    replica = Replica()
    replica.apply(KvSet(key=b"x"))
    made = replica.machine.recent
    web = Service(id="web", name="web")
    replica.apply_all([KvSet(key=b"a"), Register(node="n1", address="10.0.0.1", service=web)])
    assert after(made, 1, "prefix") == (b"a",)
    replica.apply(Deregister(node="n1"))
    assert after(made, 3, "services") == (b"web",)
    assert after(made, 3, "nodes") == (b"n1",)
    replica.apply(KvDeleteTree())
    assert after(made, 4, "prefix") is None
    assert after(made, 4, "services") == ()
    index = replica.index
    assert replica.restore(replica.dump()) is None
    assert after(made, index, "services") is None


@pytest.mark.parametrize(
    ("index", "cluster_id", "knows"),
    [(11, "", True), (11, "c1", True), (11, "c2", False), (0, "", False), (13, "c1", False)],
)
def test_the_index_of_another_cluster_is_unknown(index: int, cluster_id: str, knows: bool) -> None:
    query = ChangedAfter(index=index, cluster_id=cluster_id, parts=(Followed("services"),))
    machine: Any = SimpleNamespace(recent=table(), index=12, reader=None)
    returned, changed = query.find(machine, "c1")
    assert changed == Changed(12, "c1", ((),) if knows else (None,))
    assert returned == (index if knows else index + 1), (
        "a blocking read returns if the index is unknown"
    )


@pytest.mark.parametrize("kind", ["services", "nodes"])
@pytest.mark.parametrize(("name", "shown"), [("Open", (b"open",)), ("open", ()), ("hidden", ())])
def test_a_removal_resets_nothing_and_is_shown_by_its_spelling(
    kind: RecentKind, name: str, shown: tuple[bytes, ...]
) -> None:
    rights: Any = SimpleNamespace(allows=lambda *it: it[1] == "Open")
    replica = Replica()
    replica.apply(Register(node=name, address="10.0.0.1", service=Service(id="a", name=name)))
    query = ChangedAfter(index=replica.index, parts=(Followed(kind),))
    replica.apply(Deregister(node=name))
    assert query.find_as(rights, replica.machine, "")[1].parts == (shown,)
