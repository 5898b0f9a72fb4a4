"""Converts the state in a Consul snapshot into a dump in our format, ready to be restored."""

import asyncio
import logging
from collections.abc import Coroutine, Iterable
from itertools import takewhile
from typing import IO, Any

from registry.agent.caller import Caller
from registry.agent.consul_import import SnapshotRefused
from registry.agent.snapshot_file import STATE_BYTES_MAX, ConvertState, spool
from registry.calls.dumps import DumpCall
from registry.errors import Corrupt
from registry.runtime.background import Throttle
from registry.runtime.wall_clock import now_ms
from registry.state.authority import AUTHORITY_KEY
from registry.state.backup.consul.importer import Destination
from registry.state.backup.dump import Pair, StateDump, read_dump, write_dump
from registry.state.machine import SCHEMA
from registry.storage.store import Batch
from registry.values.consul_report import ConsulReport

logger = logging.getLogger("registry.agent")


def convert(
    state: IO[bytes],
    meta: dict[str, Any],
    destination: Destination,
    throttle: Throttle,
    kept: Iterable[Pair] = (),
) -> tuple[IO[bytes], ConsulReport]:
    """Convert a Consul state to a dump, adding the rows in `kept`.

    Returns the rewound dump and a report. Restore the dump only if the report refuses nothing.
    Raises `Corrupt` and `StorageError`.
    """
    # Imported here, because few agents ever need SQLite.
    from registry.features.from_consul.snapshot.conversion import convert_state
    from registry.features.from_consul.snapshot.scratch import scratch_store

    if type(index := meta.get("Index")) is not int:
        raise Corrupt("meta.json has no index")
    dump = spool()
    batch = Batch()
    began_ms = now_ms()
    try:
        with scratch_store(2 * STATE_BYTES_MAX) as store:
            report = convert_state(
                state,
                store,
                SCHEMA.modules,
                destination,
                index=index,
                now_ms=began_ms,
                throttle=throttle,
            )
            for key, value in kept:
                batch.put(key, value)
            store.write(batch)
            for chunk in throttle.through(write_dump(store), items_per_look=1):
                dump.write(chunk)
    except BaseException:
        dump.close()
        raise
    dump.seek(0)
    return dump, report


def converter_of(caller: Caller) -> ConvertState:
    """Return a function that converts Consul snapshots for the agent's cluster.

    Call that function in a thread, because it waits for the event loop.

    The cluster keeps the authority of `auto_encrypt`, so that the certificates of its agents stay
    valid. The function raises `SnapshotRefused`, and the errors of `convert` and of calls.
    """
    loop = asyncio.get_running_loop()

    def wait(work: Coroutine[Any, Any, Any]) -> Any:
        # Wait with a timeout, because an event loop that is stopping may never start the work.
        return asyncio.run_coroutine_threadsafe(work, loop).result(DumpCall.takes_s)

    login_types = caller.agent.plugins.login_types()
    destination = Destination(caller.datacenter, lambda: login_types, wait)

    def convert_for_agent(state: IO[bytes], meta: dict[str, Any], throttle: Throttle) -> IO[bytes]:
        kept = _authority_rows(wait(caller.ask(DumpCall())), throttle)
        dump, report = convert(state, meta, destination, throttle, kept)
        if refusal := report.refusal():
            dump.close()
            raise SnapshotRefused(refusal)
        log_losses(report)
        return dump

    return convert_for_agent


def log_losses(report: ConsulReport) -> None:
    for verdict, findings in ("skips", report.skipped), ("warns of", report.warnings):
        for each in findings:
            logger.warning("the restore of a Consul snapshot %s %d %s", verdict, each.count, each)


def _authority_rows(dump: StateDump, throttle: Throttle) -> list[Pair]:
    """Read the certificate authority from a dump, the only source of its private key."""
    with dump:
        rows = takewhile(lambda row: row[0] <= AUTHORITY_KEY, read_dump(dump.chunks))
        return [row for row in throttle.through(rows) if row[0] == AUTHORITY_KEY]
