"""What must hold for the tables of keys, sessions and the cluster."""

from registry.state import (
    authority,
    cluster,
    data_loss,
    freeze,
    kv,
    kv_expiry,
    level,
    locks,
    operator,
    plugin_store,
    sessions,
    sinks,
)
from registry.state.backup import restore
from registry.state.catalog.records import fold, get_check, get_node
from registry.state.indexes import APPLIED, INDEXES_KEY
from registry.state.tables import rows_under
from registry.storage.keys import decode_part, encode_u64
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL
from support.invariants.tables import Parts, assert_keyed, assert_keys, assert_owned


def of_restore(reader: Reader) -> None:
    progress = restore.restore_progress(reader)
    assert_keys(reader, restore._CHUNKS, map(encode_u64, range(progress.count if progress else 0)))
    for key in (APPLIED, restore._PROGRESS, INDEXES_KEY):
        assert not any(rest for rest, _ in rows_under(reader, key)), f"{key!r} is a single row"


def of_kv(reader: Reader) -> None:
    locked = ((key, entry) for key, entry in kv.list_entries(reader, b"") if entry.session)
    held = (locks._lock_row(entry.session, key).removeprefix(locks._LOCKS) for key, entry in locked)
    assert_keys(reader, locks._LOCKS, held)
    # `kv-expiry` may have more rows: a key that is deleted twice keeps its first time there.
    due = {raw + kv_expiry.DELAY_DUE + key for key, raw in rows_under(reader, locks._DELAYS)}
    for table, kind in ((kv._TOMBSTONES, kv_expiry.TOMBSTONE_DUE), (kv._TREES, kv_expiry.TREE_DUE)):
        for key, raw in rows_under(reader, table):
            due.add(encode_u64(kv._decode_tombstone(raw).due_ms) + kind + key)
    expiries = {row for row, _ in rows_under(reader, kv_expiry.EXPIRY)}
    delayed = {kv_expiry.DELAYED_DUE + key for key, _ in rows_under(reader, locks._DELAYED)}
    lasting = (due - expiries) | (delayed - {row[8:] for row in expiries})
    assert not lasting, f"each tombstone and lock delay expires: {min(lasting)!r}"


def of_level(reader: Reader) -> None:
    reached = map(
        level._reached_key, range(level._FIRST_INDEXED_LEVEL, level.state_level(reader) + 1)
    )
    keys = {level._TABLE + row for row, _ in rows_under(reader, level._TABLE)}
    assert keys <= {level.LEVEL_KEY, *reached}, (
        "the state has one level, and has reached no higher level"
    )


def of_plugin_store(reader: Reader) -> None:
    owned: list[Parts] = []
    for row, raw in rows_under(reader, plugin_store._USAGE.prefix):
        plugin = decode_part(row).decode()
        usage = plugin_store._USAGE.decode(raw)
        entries = list(plugin_store._ENTRIES.scan(reader, plugin))
        counted = len(entries), sum(map(plugin_store._size, entries))
        assert (usage.keys, usage.size) == counted, f"the usage counts the keys: {plugin}"
        owned += ((plugin, each.key) for each in entries)
    assert_owned(reader, plugin_store._ENTRIES, owned)


def of_sessions(reader: Reader) -> None:
    by_id = assert_keyed(
        reader, sessions.SESSIONS, lambda each: (sessions._normalized_id(each.id),)
    )
    rows = [row for (key,), each in by_id.items() for row in sessions._index_rows(key, each)]
    for table in (sessions._NODES, sessions._CHECKS):
        assert_keys(reader, table, (row[len(table) :] for row in rows if row.startswith(table)))
    assert_keys(
        reader, sessions._RENEWALS, (key.encode() for (key,), it in by_id.items() if it.ttl_ns)
    )
    for each in by_id.values():
        assert each.outlives_node() or get_node(reader, each.node), f"a session has a node: {each}"
        for check_id in each.check_ids():
            check = get_check(reader, each.node, check_id)
            assert check, f"a session has its checks: {each}"
            assert check.status != CRITICAL, f"a critical check has no session: {each}"
    live = {fold(each.id) for each in by_id.values()}
    ended = {row.decode() for row, _ in rows_under(reader, locks._RELEASES)}
    assert live.isdisjoint(ended), f"a live session keeps its locks: {live & ended}"
    for holder, key in locks.all_locks(reader):
        assert holder in live or holder in ended, f"a lock has a live session: {key!r}"


def of_sinks(reader: Reader) -> None:
    assert_keyed(reader, sinks._TABLE, lambda each: (each.name,))


def of_single_rows(reader: Reader) -> None:
    assert_owned(reader, authority._TABLE, [(authority._KEY,)])
    assert_owned(reader, cluster._TABLE, [("identity",)])
    assert_owned(reader, data_loss._TABLE, [("last",)])
    assert_owned(reader, freeze._TABLE, [("state",)])
    assert_owned(reader, operator.AUTOPILOT, [(operator._KEY,)])
