"""The read of a canary, as a token may see it."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.features.appconfig.canaries.judging import Canary, Chosen, Terms, verdict_of
from registry.features.appconfig.canaries.storage import canary_topic, get_canary
from registry.features.appconfig.layers.layout import folder_of
from registry.features.appconfig.releases.queries import may_read_folder, unknown_release
from registry.features.appconfig.releases.storage import CANARY, TOPIC, get_release
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Query, Refused
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.acl import HIDDEN


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """A canary for its observers. The counts include instances that the token may not read."""

    release: int
    state: str
    reason: str
    applications: list[str]
    phase: str  # "" after its end
    until_ms: int  # the time of day at which the verdict is due; 0 after its end
    terms: Terms
    chosen: int
    ready: int
    others: int
    other_failures: int
    instances: list[Chosen]


def progress_of(permissions: Permissions, reader: Reader, canary: Canary) -> Progress:
    release = get_release(reader, canary.number)
    assert release is not None, "a canary is removed with its release"
    # The verdict at the start of the phase, because the leader's clock is not known here.
    due_ms = verdict_of(canary, canary.phase_began_ms - canary.began_ms, 0).due_ms
    is_running = release.state == CANARY
    return Progress(
        release=canary.number,
        state=release.state,
        reason=release.reason if _may_read_any(permissions, release.applications) else "",
        applications=[app for app in canary.applications if may_read_folder(permissions, app)],
        phase=canary.phase if is_running else "",
        until_ms=max(canary.phase_began_ms + due_ms, 0) if is_running else 0,
        terms=canary.terms,
        chosen=len(canary.chosen),
        ready=sum(each.is_ready for each in canary.chosen),
        others=sum(each.count for each in canary.others.values()),
        other_failures=sum(each.failures for each in canary.others.values()),
        instances=[shown for each in canary.chosen if (shown := _shown(permissions, each))],
    )


def _may_read_any(permissions: Permissions, applications: tuple[str, ...]) -> bool:
    return any(may_read_folder(permissions, app) for app in applications)


def _shown(permissions: Permissions, chosen: Chosen) -> Chosen | None:
    folder = folder_of(chosen.application)
    if permissions.hides_all("key", folder) or not (
        permissions.allows("service", chosen.service, "read")
        and permissions.allows("node", chosen.node, "read")
    ):
        return None
    # An error may quote a value of any layer.
    hides_error = chosen.error and permissions.hides_some("key", folder)
    return replace(chosen, error=HIDDEN) if hides_error else chosen


class GetCanary(Query, tag="canary-get", frozen=True, kw_only=True):
    """The canary of a release, also after its end. It needs read on one of its applications."""

    number: int

    uses_subject_index = True
    filtered_by = ("key", "node", "service")
    authorize = any_token
    visible = unfiltered

    def run(self, reader: Reader) -> tuple[int, Progress | Refused]:
        return self.run_as(ALL_PERMISSIONS, reader)

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Progress | Refused]:
        release = get_release(reader, self.number)
        if release is None or not _may_read_any(permissions, release.applications):
            return 0, unknown_release(self.number)
        if (canary := get_canary(reader, self.number)) is None:
            return 0, Refused(f"release {self.number} was applied without a canary", "not-found")
        return 0, progress_of(permissions, reader, canary)

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return canary_topic(self.number), TOPIC
