"""What each application is served.

    config-current  application -> ServedRelease

An application with a row has its own revision. Any other application is served from the last full
release (the head) of the repository that claims its name.
"""

from collections.abc import Iterator
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from registry.appconfig.revisions.revision import Revision, revision_from_head
from registry.characters import is_printable
from registry.features.appconfig.tables.objects import discard, get_revision, get_tree
from registry.features.appconfig.tables.releases import touch_release
from registry.features.appconfig.tables.reports import reporting_services
from registry.features.appconfig.tables.repositories import (
    CLAIMS_TOPIC,
    REPOSITORIES,
    claimant_of,
    get_head,
    head_of,
    head_topic,
)
from registry.state.base import Transaction
from registry.state.catalog.records import fold
from registry.state.subjects import topic_index
from registry.state.tables import Table
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.fields.levels import Since


class ServedRelease(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The release that an application is served. The row stays when old releases are removed."""

    app: str
    repository: str = ""  # "" if the application has only secrets so far
    number: int = 0
    revision: str = ""  # the revision's id
    files_number: int = 0  # the release from which the files of the revision come
    last_head: int = 0  # the last full release that the application was served before it had a row
    #: True if the row exists only to keep the application on its last valid files, because the
    #: repository's latest files for it are broken.
    keeps_valid_files: bool = msgspec.field(default=False, name="is_held")
    rollout: int = 0  # the release that waits for approval, or is being rolled out
    rollout_revision: str = ""  # the revision id of the release `rollout`, while it is running
    is_open: bool = False  # whether all readers get `rollout_revision`, and not only canaries
    modify_index: int = 0  # 0 if no row is stored; also rises when a rollout begins or ends
    time_ms: int = 0  # the time of `modify_index`
    #: The releases that wait for their turn, the oldest first. See `rollout/queue.py`.
    queue: Annotated[tuple[int, ...], Since(2)] = ()
    #: What holds the application's files, such as "a rollback by Ann"; "" if nothing does.
    hold_cause: Annotated[str, Since(3)] = msgspec.field(default="", name="paused_by")
    #: Takes the place of `hold_cause` after a `resume`: this hold ends when newer files are served.
    guarded_by: Annotated[str, Since(4)] = ""
    # A 16th field would change the bytes of all stored rows: msgpack's map header would grow.

    @property
    def has_row(self) -> bool:
        return self.modify_index > 0

    @property
    def held_by(self) -> str:
        """What holds the files, whether or not they have been resumed; "" without a hold."""
        return self.hold_cause or self.guarded_by

    @property
    def is_known(self) -> bool:
        return self.has_row and not self.keeps_valid_files


HOLD_LEVEL: Final = 3  # the feature level of `paused_by`

SERVED_RELEASES: Final = Table("config-current", ServedRelease)


def served_release_of(reader: Reader, app: str) -> ServedRelease:
    """Return an application's row, or derive one from its repository's last full release."""
    if not is_printable(app):  # a name in a request need not be UTF-8
        return ServedRelease(app=app)
    if (row := SERVED_RELEASES.get(reader, app)) is not None:
        return row
    repository = get_head(reader, claimant_of(reader, app))
    head = repository.head
    return ServedRelease(
        app=app, repository=repository.name, number=head, files_number=head, last_head=head
    )


def revision_of(reader: Reader, current: ServedRelease) -> Revision:
    """Return the revision that an application's instances get, except for canaries."""
    if current.has_row:
        return get_revision(reader, current.revision)
    return revision_from_head(head_of(reader, current.repository), current.app)


def named_services(reader: Reader, current: ServedRelease) -> set[str]:
    """The services whose instances belong to an application even without a report, in lower case.

    These are the service with the application's name, and the services that the manifest lists, in
    the current release or in the rollout.
    """
    revisions = revision_of(reader, current), get_revision(reader, current.rollout_revision)
    listed = (name for each in revisions for name in each.content.strategy.services)
    return set(map(fold, (current.app, *listed)))


def member_services(reader: Reader, current: ServedRelease) -> set[str]:
    """The named services of an application, and those of the instances that report it."""
    return named_services(reader, current) | reporting_services(reader, current.app)


def known_applications(reader: Reader) -> Iterator[ServedRelease]:
    return (each for each in SERVED_RELEASES.scan(reader) if each.is_known)


def is_behind(reader: Reader, current: ServedRelease, revision: Revision) -> bool:
    """Whether the repository's last full release has newer, different files for the application."""
    repository = get_head(reader, current.repository)
    if current.files_number >= repository.head:
        return False
    content = get_tree(reader, repository.tree).content_of(current.app)
    return bool(content.files) and content != revision.content


def served_topics(current: ServedRelease) -> tuple[Topic, ...]:
    """The topics that are touched when `served_release_of` gets another answer."""
    own = _topic(current.app)
    return (own,) if current.has_row else (own, CLAIMS_TOPIC, head_topic(current.repository))


def served_index(reader: Reader, current: ServedRelease) -> int:
    """Return an index since which the answer of `served_release_of` has not changed."""
    return current.modify_index or max(topic_index(reader, it) for it in served_topics(current))


def put_served_release(tx: Transaction, new: ServedRelease) -> None:
    """Store an application's row. The caller must have called `retain` for a new revision."""
    old = SERVED_RELEASES.get(tx, new.app)
    if old and old.revision != new.revision:
        discard(tx, old.revision)
    if not old and (repository := REPOSITORIES.get(tx, new.repository)):
        # Invalidate any release of this repository that is being prepared, because that release
        # does not know about this application.
        REPOSITORIES.put(tx, replace(repository, modify_index=tx.index), repository.name)
    SERVED_RELEASES.put(tx, replace(new, modify_index=tx.index, time_ms=tx.now_ms), new.app)
    tx.touch(_topic(new.app))


def put_hold(tx: Transaction, app: str, hold_cause: str) -> None:
    """Hold the files of a known application, or end that with ""."""
    if (row := SERVED_RELEASES.get(tx, app)) is not None:
        put_served_release(tx, replace(row, hold_cause=hold_cause))
        touch_release(tx, row.number)


def put_resumed_hold(tx: Transaction, app: str, guarded_by: str) -> None:
    """Hold the files of a known application until newer files are served, or end that with ""."""
    if (row := SERVED_RELEASES.get(tx, app)) is not None:
        put_served_release(tx, replace(row, guarded_by=guarded_by))


def delete_served_release(tx: Transaction, app: str) -> None:
    discard(tx, served_release_of(tx, app).revision)
    SERVED_RELEASES.delete(tx, app)
    tx.touch(_topic(app))


def _topic(app: str) -> Topic:
    return ("config-current", app)
