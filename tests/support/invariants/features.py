"""What must hold for the tables of the smaller features."""

from collections import Counter
from itertools import zip_longest

from registry.features.console.state import availability, times
from registry.features.kv.versions import storage as kv_versions
from registry.features.leases import state as leases
from registry.features.mesh import entries as config_entries
from registry.features.queries import state as prepared_queries
from registry.features.steering import storage as steering
from registry.features.timeline import storage as timeline
from registry.state import sessions
from registry.state.catalog.records import INSTANCES, fold
from registry.state.tables import rows_under
from registry.storage.keys import decode_part, decode_u64, encode_parts, encode_u64
from registry.storage.store import Reader
from support.invariants.tables import assert_index, assert_keyed, assert_keys, assert_owned


def of_availability(reader: Reader) -> None:
    healthy = [
        availability._key(each)
        for each in INSTANCES.scan(reader)
        if availability._is_healthy(reader, each)
    ]
    assert_owned(reader, availability._COUNTED, healthy)
    healthy_counts = Counter(name for name, _, _ in healthy)
    places = (
        (str(each.number % availability.REMOVALS_MAX),)
        for each in availability._REMOVALS.scan(reader)
    )
    assert_owned(reader, availability._REMOVALS, [("last",), *places])
    for row, raw in rows_under(reader, availability._HISTORIES.prefix):
        name = decode_part(row).decode()
        record = availability._HISTORIES.decode(raw)
        assert record.healthy == len(list(availability._COUNTED.scan(reader, name))), (
            f"the count of {name}"
        )
        if record.uncounted is None:
            assert record.healthy == healthy_counts[name], f"each healthy instance counts: {name}"
        if not any(INSTANCES.scan(reader, name)):
            removal = availability._REMOVALS.get(
                reader, str(record.removal % availability.REMOVALS_MAX)
            )
            assert removal == availability.Removal(record.removal, name), (
                f"a history is removed in turn: {name}"
            )


def of_times(reader: Reader) -> None:
    rows = times._rows(reader)
    assert_keys(
        reader, times._LAST_TABLE, [times._LAST.removeprefix(times._LAST_TABLE)] if rows else []
    )
    if raw := reader.get(times._LAST):
        last = times._decode_last(raw)
        assert last.ms == rows[-1][1], "`times-last` has the time of the last row"
        assert last.count >= len(rows), "`times-last` has counted each row"


def of_kv_versions(reader: Reader) -> None:
    assert_owned(reader, kv_versions.STATUS, [("all",)])
    heads = {
        key: kv_versions.decode_head(raw) for key, raw in rows_under(reader, kv_versions.HEADS)
    }
    assert_keys(
        reader, kv_versions.LIVE, (key for key, head in heads.items() if not head.is_deleted)
    )
    _assert_versions(reader, heads)
    _assert_queue(reader, heads)
    for row, tree in kv_versions.tree_deletions(reader).items():
        assert row[:-8] == encode_u64(tree.version.index), f"a deletion is under its index: {tree}"


def _assert_versions(reader: Reader, heads: dict[bytes, kv_versions.Head]) -> None:
    """The heads list all versions. A version has a value unless it is a deletion, or erased."""
    owners = {
        kv_versions.version_row(key, it.index): head
        for key, head in heads.items()
        for it in head.moments
    }
    # A gap has no version. It has no size either: in its head, or in the row of its successor.
    gaps = {
        kv_versions.version_row(key, moment.index)
        for key, head in heads.items()
        for moment, successor in zip_longest(head.moments, head.moments[1:])
        if (
            reader.get(kv_versions.QUEUE + encode_u64(successor.index) + key) == encode_u64(0)
            if successor
            else head.is_closed
        )
    }
    assert_keys(reader, kv_versions.VERSIONS, owners.keys() - gaps)
    versions = (
        (row, kv_versions._decode_version(raw))
        for row, raw in rows_under(reader, kv_versions.VERSIONS)
    )
    writes = ((row, each.index) for row, each in versions if not each.is_deletion)
    assert_keys(
        reader,
        kv_versions.VALUES,
        (row for row, index in writes if index >= owners[row].erased_until),
    )


def _assert_queue(reader: Reader, heads: dict[bytes, kv_versions.Head]) -> None:
    """Each version of a key but the last has a row in the queue, and counts in the status."""
    status = kv_versions.status_of(reader)
    rows = [encode_u64(it.index) + key for key, head in heads.items() for it in head.moments[1:]]
    assert_keys(reader, kv_versions.QUEUE, rows)
    assert all(row >= encode_u64(status.queue_start) for row in rows), "scans see the whole queue"
    size_bytes = sum(decode_u64(raw) for _, raw in rows_under(reader, kv_versions.QUEUE))
    assert size_bytes == status.replaced_bytes, "the status has the size of the queue"


def of_leases(reader: Reader) -> None:
    # A lease may lack its instance until the leader ends the lease: see `is_in_catalog`.
    assert_keyed(
        reader, leases.LEASES, lambda each: leases.key_of(each.service.name, each.service.id)
    )
    assert_keyed(reader, leases.LAST_CHANGES, lambda each: (each.data_id,))


def of_config_entries(reader: Reader) -> None:
    assert_keyed(reader, config_entries.ENTRIES, lambda each: (each.kind, fold(each.name)))


def of_prepared_queries(reader: Reader) -> None:
    queries = assert_keyed(reader, prepared_queries.QUERIES, lambda each: (fold(each.id),)).values()
    assert_index(
        reader,
        prepared_queries.NAMES,
        (((fold(it.name),), prepared_queries.QueryId(it.id)) for it in queries if it.name),
    )
    templates = (each for each in queries if each.template.type)
    assert_index(
        reader,
        prepared_queries.TEMPLATES,
        (((fold(it.name),), prepared_queries.QueryId(it.id)) for it in templates),
    )
    bound = [each for each in queries if each.session]
    by_session = (
        ((fold(each.session), fold(each.id)), prepared_queries.QueryId(each.id)) for each in bound
    )
    assert_index(reader, prepared_queries.BY_SESSION, by_session)
    for each in bound:
        assert sessions.find_session(reader, each.session), f"a query has its session: {each.id}"


def of_steering(reader: Reader) -> None:
    assert_keyed(reader, steering.WEIGHTS, lambda each: steering.key_of(each.target))
    drains = assert_keyed(
        reader, steering.DRAINS, lambda each: steering.key_of(each.target)
    ).values()
    expiries = (
        steering.Expiry(it.drain.expires_ms, it.target) for it in drains if it.drain.expires_ms
    )
    assert_index(
        reader,
        steering._EXPIRIES,
        ((steering._expiry_key(each), each) for each in expiries),
    )


def of_timeline(reader: Reader) -> None:
    assert_owned(reader, timeline._LANES, [("all",)])
    rows = []
    for name, lane in timeline._lanes(reader).by_name.items():
        entries = (
            timeline._decode_entry(raw)
            for _, raw in rows_under(reader, timeline._lane_prefix(name))
        )
        positions = [timeline._pack_position(*each.position) for each in entries]
        assert len(positions) == lane.count, f"a lane counts its entries: {name}"
        assert all(each >= lane.start for each in positions), f"a lane begins at its start: {name}"
        rows += [encode_parts(name) + each for each in positions]
    assert_keys(reader, timeline._ENTRIES, rows)
    activities = (timeline._decode_activity(raw) for _, raw in rows_under(reader, timeline._RATES))
    assert_keys(
        reader,
        timeline._RATES,
        (b"%x" % (each.checksum % timeline._RATE_SLOTS) for each in activities),
    )
    folds = timeline._folds(reader).values()
    assert len(folds) <= timeline.FOLDS_MAX, "the number of folds is limited"
    folded = [each.entry.position for each in folds if each.entry]
    assert len(folded) == len(set(folded)), "a change is in one fold"
