"""The stored releases.

    config-releases  number -> Release

What became of a release is stored for each of its applications, in `rollout/storage.py`.
"""

from typing import Annotated, Final

import msgspec

from registry.acl.permissions import Permissions
from registry.api_objects import level_3
from registry.enums import EventAction
from registry.features.appconfig.tables.permissions import (
    ROOT,
    folder_of,
    may_list,
    may_read_claims,
)
from registry.state.authors import Author
from registry.state.base import Event, Refused, Transaction
from registry.state.tables import Table
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader, prefix_stop
from registry.values.fields.levels import Since

MESSAGE_CHARACTERS_MAX: Final = 1024

#: Touched by each new release, and whenever a rollout changes its state.
TOPIC: Final = table_topic("config-releases")


class Source(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What has made a release."""

    plugin: str = ""  # the plugin's identity, such as "plugin:git"; "" for other clients
    secrets: tuple[str, str] | None = None  # the profile and the version of a plugin's secrets
    # The name of `Release.person`. It differs from the author if somebody has resumed the files.
    requester: Annotated[str, Since(6)] = ""


class Release(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    number: int
    create_index: int
    time_ms: int
    author: Author | None = None
    person: str = ""  # the author's identity (`permissions.person_of`), to forbid self-approval
    message: str = ""
    commit: str = ""  # the git commit
    commit_author: str = ""  # unverified text from the client, so approvals ignore it
    repository: str = ""
    tree: str = ""  # the id of the release's `Tree`, if the whole directory was released
    claims: tuple[str, ...] = ()  # with `tree`: the application names and prefixes that it serves
    applications: tuple[str, ...] = ()  # the applications concerned; each has a rollout
    size_bytes: int = 0
    is_purged: bool = False  # whether its files were erased
    source: Annotated[Source | None, Since(4)] = None
    # A 16th field would change the bytes of all stored releases: msgpack's map header would grow.

    @property
    def plugin(self) -> str:
        """The identity of the plugin that has made the release, or ""."""
        if self.source is not None:
            return self.source.plugin
        return level_3.plugin_of(self.author.description) if self.author else ""

    @property
    def requester(self) -> str:
        """The name of `person`, or "" if the release is from before feature level 6."""
        return self.source.requester if self.source else ""

    def has_secrets(self, profile: str, version: str) -> bool:
        """Whether a plugin has made the release for this version of a profile's secrets."""
        if self.source is not None:
            return self.source.secrets == (profile, version)
        return level_3.is_secrets_message(self.message, profile, version)


RELEASES: Final = Table("config-releases", Release)


def part_of(number: int) -> str:
    return f"{number:020}"


def release_topic(number: int) -> Topic:
    """Return the topic that is touched when an application of this release changes its state."""
    return ("config-release", str(number))


def get_release(reader: Reader, number: int) -> Release | None:
    return RELEASES.get(reader, part_of(number))


def release_of_rollout(reader: Reader, number: int) -> Release:
    """The release of a stored rollout. Raises `LookupError` if a restored backup lacked it."""
    if (release := get_release(reader, number)) is None:
        raise LookupError(f"release {number} is missing from the state")
    return release


def last_number(reader: Reader) -> int:
    """The number of the newest release, which is always stored; 0 before the first."""
    rows = reader.scan(RELEASES.prefix, prefix_stop(RELEASES.prefix), reverse=True, limit=1)
    return next((RELEASES.decode(raw).number for _, raw in rows), 0)


def may_see(permissions: Permissions, release: Release) -> bool:
    if any(may_list(permissions, app) for app in release.applications):
        return True
    return bool(release.claims) and may_read_claims(permissions, release.claims)


def unknown_release(number: int) -> Refused:
    see = "see `registry release list`"
    text = f"release {number} is not stored, or the token may not read it: {see}"
    return Refused(text, "not-found")


def put_release(tx: Transaction, release: Release) -> None:
    RELEASES.put(tx, release, part_of(release.number))
    touch_release(tx, release.number)


def touch_release(tx: Transaction, number: int) -> None:
    tx.touch(TOPIC)
    tx.touch(release_topic(number))


def note_release(tx: Transaction, release: Release, action: EventAction, reason: str) -> None:
    apps = release.applications
    prefix = folder_of(apps[0]) if len(apps) == 1 else ROOT
    name = f"release {release.number}"
    tx.events.append(Event("release", action, name, reason=reason, prefix=prefix))
