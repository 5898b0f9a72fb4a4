"""Describes faulty files, plugins and watches for the leader, and so for `status` and the UI."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice, zip_longest

from registry.api_objects.diagnostics import BlockedRecord
from registry.calls.syncs import (
    BLOCKED_MAX,
    FILE_KIND,
    PLUGIN_KIND,
    STOPS_START,
    TEXT_MAX,
    WATCH_KIND,
)
from registry.config.error_collector import ScriptsOff
from registry.config.file_rules import Unclear
from registry.config.files import FileFault
from registry.config.loader import LoadedConfig
from registry.escapes import escape_bytes
from registry.values.definitions import WatchDefinition


def blocked_files(faults: Sequence[FileFault]) -> tuple[BlockedRecord, ...]:
    """Return a record for each service of each file. Files take turns, because room is limited.

    The files that would stop the next start come first, because `ok-to-stop` must learn of them.
    """
    ordered = sorted(faults, key=lambda each: not each.stops_start)
    in_turns = chain.from_iterable(zip_longest(*map(_records, ordered)))
    return tuple(islice(filter(None, in_turns), BLOCKED_MAX))


def broken_plugins(names: Iterable[str]) -> Iterator[BlockedRecord]:
    for name in names:
        yield BlockedRecord("", PLUGIN_KIND, name[:TEXT_MAX], "", "rejected", "cannot be loaded")


def failing_watches(
    failing: Sequence[WatchDefinition], loaded: LoadedConfig
) -> Iterator[BlockedRecord]:
    for place in watch_places(failing, loaded):
        yield BlockedRecord("", WATCH_KIND, place, "", "rejected", "keeps failing")


def watch_places(watches: Sequence[WatchDefinition], loaded: LoadedConfig) -> tuple[str, ...]:
    """Name each watch by its place, because the reader may have no right to see what it watches."""
    reported = watches[:BLOCKED_MAX]
    numbers = (number for number, watch in enumerate(loaded.watches) if watch in reported)
    places = (loaded.places["watch", str(number)][-TEXT_MAX:] for number in numbers)
    return tuple(islice(places, BLOCKED_MAX))


def _summary(fault: FileFault) -> str:
    """Describe a fault without its reason, which may quote a secret. The agent's log has that."""
    error = fault.errors[0]
    if isinstance(error, ScriptsOff):
        return (
            "has a script check, but script checks are off until the agent is restarted with "
            "enable_local_script_checks = true"
        )
    if isinstance(error, Unclear):
        return "has text whose meaning is unclear"
    if not error.field:
        return "cannot be loaded"
    key = escape_bytes(error.field)
    if fault.awaits_restart:
        return f"has {key}, which only a restart can apply"
    return f"has a mistake at {key}"


def _records(fault: FileFault) -> Iterator[BlockedRecord]:
    place = (fault.errors[0].file or "the configuration")[-TEXT_MAX:]
    ending = STOPS_START if fault.stops_start else ""
    text = f"{_summary(fault)}: {fault.effect}"[: TEXT_MAX - len(ending)] + ending
    for service in fault.services or ("",):
        yield BlockedRecord("", FILE_KIND, place, service[:TEXT_MAX], "rejected", text)
