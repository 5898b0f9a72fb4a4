"""Turns the changes of a command into entries of the timeline, as a part of that command.

A write that changes nothing, the renewal of a session and a new output of a check leave no entry.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Annotated, Any, Final, override

from registry.acl.permissions import Permissions
from registry.enums import EventAction, TimelineKind
from registry.features.timeline.storage import Entry, Source, Writer
from registry.state.acl.declarations import servers_only
from registry.state.authors import author_of
from registry.state.base import Command, Event, Listener, Transaction, WriteOrigin
from registry.state.catalog.records import fold
from registry.state.kv import KvEntry
from registry.state.sessions import find_session
from registry.storage.store import Reader
from registry.values.catalog import PASSING, SERF_CHECK_ID, Check, Node, Service, is_maintenance_id
from registry.values.fields.bounds import Bound
from registry.values.session import Session
from registry.values.steering import adjustment_of, is_drain

#: Check outputs are cut to this many characters, and keys to this many bytes. Other texts are cut
#: to half of that.
OUTPUT_MAX: Final = 512
_KEY_MAX: Final = 512
TEXT_MAX: Final = 256

#: Once a key, folder or other source has caused this many entries within `WINDOW_MS`, its further
#: changes are merged into one entry. Wider sources have higher limits, so that one noisy key is
#: merged without affecting the rest of its folder.
SUBJECT_LIMIT: Final = 10  # one key, check, instance or node
FOLDER_LIMIT: Final = 50  # the keys directly in a folder
_SUBTREE_LIMIT: Final = 100  # all keys below a folder such as a/b/
_TREE_LIMIT: Final = 200  # all keys below a folder such as a/
_ALL_KEYS_LIMIT: Final = 1000

_NO_ORIGIN: Final = WriteOrigin()


class RecordEvent(Command[None], tag="timeline-event", frozen=True, kw_only=True):
    """Add a timeline entry for an event that is not itself a command, such as an election."""

    kind: TimelineKind
    action: EventAction
    node: str = ""

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        tx.events.append(Event(self.kind, self.action, node=self.node))


class AddNote(Command[None], tag="timeline-note", frozen=True, kw_only=True):
    """Add a plugin's note about a service. Its kind is always "note", so it cannot fake events."""

    service: Annotated[str, Bound(max_length=TEXT_MAX)]
    text: Annotated[str, Bound(max_length=TEXT_MAX)]

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("service", self.service, "write")

    @override
    def apply(self, tx: Transaction) -> None:
        tx.events.append(Event("note", "noted", service=self.service, reason=self.text))


@Listener
def after_command(tx: Transaction) -> None:
    """Record the changes of the current command."""
    if not (tx.key_changes or tx.catalog_changes or tx.events):
        return
    writer = Writer.of(tx)
    origin = tx.origin or _NO_ORIGIN
    sequence = 0
    if tx.catalog_changes:
        for entry in _catalog_entries(tx):
            group = f"{entry.kind}\0{entry.service or entry.node}".encode()
            subject = f"{entry.kind}\0{entry.node}\0{entry.service_id}\0{entry.check_id}".encode()
            # Never merge entries about maintenance, because each has its own reason.
            sources = [] if entry.kind == "maintenance" else [(subject, SUBJECT_LIMIT, None)]
            entry.sequence = sequence
            writer.add(tx, _completed(tx, entry, origin), group, sources)
            sequence += 1
    for event in tx.events:
        _record_event(tx, writer, origin, event, sequence)
        sequence += 1
    if tx.key_changes:
        _record_keys(tx, writer, origin, sequence)


def _completed(tx: Transaction, entry: Entry, origin: WriteOrigin) -> Entry:
    entry.index = tx.index
    entry.time_ms = tx.now_ms
    entry.reason = (entry.reason or origin.reason)[:TEXT_MAX]
    entry.name = entry.name[:TEXT_MAX]
    entry.author = author_of(tx)
    return entry


def _who(kind: TimelineKind, origin: WriteOrigin) -> bytes:
    """Return the key under which one author's changes of this kind are counted.

    Authors are counted separately, so that a person's edit is not merged with a busy program's.
    """
    who = f"{kind}\0{origin.accessor}\0{origin.client}\0{origin.via}\0{origin.identity}"
    return who.encode()[:_KEY_MAX] + b"\0"


def _record_event(
    tx: Transaction, writer: Writer, origin: WriteOrigin, event: Event, sequence: int
) -> None:
    entry = Entry(event.kind, event.action, sequence=sequence, name=event.name, reason=event.reason)
    entry.node, entry.service, entry.service_id = event.node, event.service, event.service_id
    entry.key, entry.is_prefix = event.prefix[:_KEY_MAX], bool(event.prefix)
    _completed(tx, entry, origin)
    if event.is_routine:
        writer.add_frequent(tx, entry)
    else:
        writer.add(tx, entry, _who(event.kind, origin), ())


# Keys and locks

_WRITTEN: Final = ("key", "written")
_DELETED: Final = ("key", "deleted")
_ACQUIRED: Final = ("lock", "acquired")
_RELEASED: Final = ("lock", "released")


def _key_actions(old: KvEntry | None, new: KvEntry | None) -> tuple[tuple[TimelineKind, str], ...]:
    """Return `(kind, action)` for each timeline entry that a change of a key causes.

    Acquiring or releasing a lock also writes the key, but gives only the entry about the lock.
    """
    holder = old.session if old else ""
    if new is None:
        return (_RELEASED, _DELETED) if holder else (_DELETED,)
    if new.session == holder:
        return (_WRITTEN,)
    return (_ACQUIRED,) if new.session else (_RELEASED,)


def _record_keys(tx: Transaction, writer: Writer, origin: WriteOrigin, sequence: int) -> None:
    """Record the command's changes of keys and locks, numbered from `sequence`."""
    key_author = _who("key", origin)
    for whole_key, old, new in tx.key_changes:
        key = whole_key[:_KEY_MAX]
        is_prefix = old is new or key != whole_key
        for kind, action in _key_actions(old, new):
            who = key_author if kind == "key" else _who(kind, origin)
            if is_prefix:
                who += b"*"
            sources = _key_sources(who, key)
            # A write of a busy key only counts in the existing entry, which has its author already.
            if kind != "key" or not writer.grow(tx, sources, action, sequence):
                entry = Entry(kind, action, sequence=sequence, key=key, is_prefix=is_prefix)
                _name_holder(tx, entry, new)
                writer.add(tx, _completed(tx, entry, origin), who, sources)
            sequence += 1
    writer.save_grown(tx, origin.reason[:TEXT_MAX])


def _name_holder(tx: Transaction, entry: Entry, new: KvEntry | None) -> None:
    """Add the node and the name of the session to an entry about an acquired lock."""
    held = find_session(tx, new.session) if new and entry.action == "acquired" else None
    if isinstance(held, Session):
        entry.node, entry.name = held.node, held.name


def _key_sources(who: bytes, key: bytes) -> list[Source]:
    """Return the sources that count a write, narrowest first: its key, its folders, all keys."""
    folder = key[: key.rfind(b"/") + 1]
    return [(who + b"k" + key, SUBJECT_LIMIT, None), *_folder_sources(who, folder)]


@lru_cache(maxsize=256)  # at most 2 MB, because both arguments are cut
def _folder_sources(who: bytes, folder: bytes) -> tuple[Source, ...]:
    tree = folder[: folder.find(b"/") + 1]
    sources = [(who + b"f" + folder, FOLDER_LIMIT, folder)]
    if subtree := folder[: folder.find(b"/", len(tree)) + 1]:
        sources.append((who + b"t" + subtree, _SUBTREE_LIMIT, subtree))
    if tree:
        sources.append((who + b"t" + tree, _TREE_LIMIT, tree))
    sources.append((who + b"t", _ALL_KEYS_LIMIT, b""))
    return tuple(sources)


# The catalog


def _catalog_entries(tx: Transaction) -> Iterator[Entry]:
    removed = {_owner(old) for old, new in tx.catalog_changes if not new and type(old) is not Check}
    for old, new in tx.catalog_changes:
        record = new or old
        if _is_adjustment(old, new):
            continue  # the drain or weight has its own entry, so its instances get none
        if type(record) is Service:
            # The instance id now belongs to a different service.
            if old and new and fold(old.name) != fold(new.name):
                yield _service_entry(old, "deregistered")
                yield _service_entry(new, "registered")
            else:
                yield _service_entry(record, _registration(old, new))
        elif type(record) is Node:
            yield Entry("node", _registration(old, new), node=record.node)
        elif old and new and old.status == new.status:
            continue
        elif record.check_id == SERF_CHECK_ID:
            action = "left" if new is None else "joined" if new.status == PASSING else "failed"
            yield Entry("member", action, node=record.node)
        elif new is None and _owner(old) in removed:
            continue  # covered by the entry about the removal of its service or node
        elif found := _check_entry(record, old, new):
            yield found


def _is_adjustment(old: Any, new: Any) -> bool:
    if type(old) is type(new) is Service:
        return adjustment_of(old) != adjustment_of(new)
    return type(new or old) is Check and is_drain(new or old)


def _service_entry(service: Service, action: str) -> Entry:
    return Entry("service", action, node=service.node, service=service.name, service_id=service.id)


def _owner(record: Any) -> tuple[str, str]:
    """The node and service id of a node, of a service, or of the owner of a check."""
    service_id = record.id if type(record) is Service else getattr(record, "service_id", "")
    return fold(record.node), fold(service_id)


def _registration(old: object, new: object) -> str:
    return "registered" if old is None else "deregistered" if new is None else "changed"


def _check_entry(check: Check, old: Check | None, new: Check | None) -> Entry | None:
    """Return the entry for a check's change of status, or None for a new check that passes."""
    if is_maintenance_id(check.check_id):
        entry = Entry("maintenance", "enabled" if new else "disabled")
        entry.reason = new.notes if new else ""
    elif old is None and check.status == PASSING:
        return None
    else:
        entry = Entry("check", new.status[:TEXT_MAX] if new else "deregistered")
        entry.check_id, entry.name = check.check_id, check.name
        entry.previous = old.status[:TEXT_MAX] if old else ""
        entry.output = new.output[:OUTPUT_MAX] if new else ""
    entry.node, entry.service, entry.service_id = check.node, check.service_name, check.service_id
    return entry
