"""The read of a rollout, as a token may see it."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.rollouts.commands import applications_of, may_promote, may_see
from registry.features.appconfig.rollouts.records import BAKING, Gap, Instance, Rollout, Trial
from registry.features.appconfig.rollouts.storage import (
    RESULTS,
    Evidence,
    get_rollout,
    rollout_topic,
    trials_of,
)
from registry.features.appconfig.store.releases import (
    RUNNING,
    TOPIC,
    get_release,
    part_of,
    shown_release,
    unknown_release,
)
from registry.features.appconfig.store.rights import folder_of, may_list, may_read_folder
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Query, Refused
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.acl import HIDDEN


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """A rollout for its observers. The counts include instances that the token may not read."""

    release: int
    state: str
    reason: str
    applications: list[str]
    step: int  # from 1
    steps: int
    phase: str  # "" after its end
    until_ms: int  # the time of day at which a bake ends, unless the leader changes; else 0
    paused: bool
    held: str
    unapproved: list[str]
    may_promote: bool
    taken: int
    ready: int
    trials: list[Trial]
    gaps: list[Gap]
    terms: list[tuple[Terms, list[str]]]  # with the applications that have them


def progress_of(permissions: Permissions, reader: Reader, rollout: Rollout) -> Progress:
    release = get_release(reader, rollout.number)
    assert release is not None, "a rollout is removed with its release"
    evidence = RESULTS.get(reader, part_of(rollout.number)) or Evidence.of(
        trials_of(reader, rollout)
    )
    apps = {app: None for app in applications_of(rollout) if may_list(permissions, app)}
    phase = rollout.phase if release.state == RUNNING else ""
    trials = (it for it in evidence.trials if it.instance.app in apps)
    terms: dict[Terms, list[str]] = {}
    bake_ms = rollout.bake_ms
    for target in rollout.targets:
        if may_read_folder(permissions, target.app):  # they may be from its manifest
            terms.setdefault(replace(target.terms, bake_ms=bake_ms), []).append(target.app)
    return Progress(
        release=rollout.number,
        state=release.state,
        reason=release.reason if apps else "",
        applications=list(apps),
        step=min(rollout.step + 1, rollout.steps),
        steps=rollout.steps,
        phase=phase,
        until_ms=rollout.phase_ms + bake_ms if phase == BAKING else 0,
        paused=rollout.is_paused and bool(phase),
        held=rollout.held if phase and apps else "",
        unapproved=[app for app in rollout.unapproved if app in apps],
        may_promote=may_promote(permissions, rollout),
        taken=evidence.taken,
        ready=evidence.ready,
        trials=[
            _shown(permissions, it) for it in trials if may_read_instance(permissions, it.instance)
        ],
        gaps=[each for each in rollout.gaps if each.app in apps],
        terms=list(terms.items()),
    )


def may_read_instance(permissions: Permissions, instance: Instance) -> bool:
    may_read_service = permissions.allows("service", instance.service, "read")
    return may_read_service and permissions.allows("node", instance.node, "read")


def _shown(permissions: Permissions, trial: Trial) -> Trial:
    """An error may quote a value of any layer."""
    hides_error = trial.error and permissions.hides_some("key", folder_of(trial.instance.app))
    return replace(trial, error=HIDDEN) if hides_error else trial


class GetRollout(Query, tag="config-rollout-get", frozen=True, kw_only=True):
    """The rollout of a release, also after its end. It needs a right on one of its applications."""

    number: int

    uses_subject_index = True
    filtered_by = ("key", "node", "service")
    authorize = any_token
    visible = unfiltered

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Progress | Refused]:
        rollout, release = get_rollout(reader, self.number), get_release(reader, self.number)
        if release is not None and rollout is not None and may_see(permissions, rollout):
            return 0, progress_of(permissions, reader, rollout)
        if rollout is None and release and shown_release(permissions, release).revisions:
            return 0, Refused(f"release {self.number} was applied without a rollout", "not-found")
        return 0, unknown_release(self.number)

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return rollout_topic(self.number), TOPIC
