"""The query that returns a rollout, limited to what a token may see."""

from typing import Annotated, Final, Literal, override

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.api_objects.rollouts import RolloutObject, RolloutStepObject, State
from registry.features.appconfig.rollout.commands import is_second_person
from registry.features.appconfig.rollout.last_rollback import FAILURES, canaries_in
from registry.features.appconfig.rollout.queue import queued_rollouts, rollout_with_canaries
from registry.features.appconfig.rollout.records import BAKING, RETURNING, Canary, Instance, Rollout
from registry.features.appconfig.rollout.schemas import (
    gap_objects,
    instance_object,
    strategy_object,
)
from registry.features.appconfig.rollout.storage import (
    RESULTS,
    Evidence,
    canaries_of,
    carrier_of,
    get_rollout,
    last_rollout,
    rollout_topic,
    unfinished_rollout,
)
from registry.features.appconfig.tables.permissions import (
    folder_of,
    may_approve,
    may_list,
    may_read_folder,
    name_of,
    prefix_of,
    validate_reader,
)
from registry.features.appconfig.tables.releases import (
    Release,
    part_of,
    release_of_rollout,
)
from registry.state.acl.declarations import unfiltered
from registry.state.authors import shown_author
from registry.state.base import Query, Refused
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.acl import HIDDEN
from registry.values.catalog import fold
from registry.values.fields.levels import Since
from registry.values.text.quote import first_few
from registry.values.text.times import time_text

#: The most services that the reason of a failure names.
_SERVICES_MAX: Final = 5


def progress_of(permissions: Permissions, reader: Reader, rollout: Rollout) -> RolloutObject:
    """Describe a rollout for the API. The counts include instances hidden from the token."""
    app = rollout.app
    release = release_of_rollout(reader, rollout.number)
    is_running = rollout.state is State.RUNNING
    is_listed = may_list(permissions, app)
    evidence = RESULTS.get(reader, app, part_of(rollout.number)) or Evidence.of(
        canaries_of(reader, app) if rollout.phase not in ("", RETURNING) else (), rollout.number
    )
    canaries = (it for it in evidence.canaries if may_read_instance(permissions, it.instance))
    phase = rollout.phase
    until_ms = rollout.phase_ms + rollout.strategy.bake_ms
    has_strategy = rollout.steps and may_read_folder(permissions, app)
    return RolloutObject.of(
        rollout,
        application=app,
        release=rollout.number,
        state=rollout.why.shown_state(rollout.state),
        reason=shown_reason(permissions, reader, rollout) if is_listed else "",
        time=time_text(rollout.state_ms, digits_min=3),
        message=release.message if is_listed else "",
        steps=_steps(rollout) if is_listed else [],
        phase=phase,
        until=time_text(until_ms, digits_min=3) if phase == BAKING else "",
        paused=rollout.is_paused and is_running,
        wait_reason=_wait_reason(reader, rollout) if is_running and is_listed else "",
        requested_by=_requester(permissions, reader, app, release),
        may_approve=is_approvable(permissions, reader, rollout, release),
        taken=evidence.taken,
        ready=evidence.ready,
        instances=[instance_object(_shown(permissions, it)) for it in canaries]
        if is_listed
        else [],
        gaps=gap_objects(rollout.gaps) if is_listed else [],
        terms=strategy_object(rollout.strategy) if has_strategy else None,
        carries=[each.number for each in rollout.edits if each.number != rollout.number],
        rejected=rollout.is_rejected,
        approved_by=rollout.approved_by if is_listed else "",
        rejected_by=rollout.rejected_by if is_listed else "",
    )


def shown_reason(permissions: Permissions, reader: Reader, rollout: Rollout) -> str:
    """Say why a rollout has its state. Name the failed services that the token may read.

    Nothing is added if only the service with the application's name has taken part.
    """
    reason = rollout.why.text(rollout.app)
    canaries = canaries_in(rollout, reader) if rollout.state in FAILURES else ()
    if all(canary.instance.group[0] == fold(rollout.app) for canary in canaries):
        return reason
    failed = [canary for canary in canaries if canary.error or canary.is_critical]
    if rollout.state is State.UNCONFIRMED or not failed:
        failed = [it for it in canaries if not it.is_ready or it.has_new_warning or it.failures > 1]
    services = {canary.instance.service for canary in failed}
    names = sorted(name for name in services if permissions.would_allow("service", name, "read"))
    if not names:
        return reason
    return f"{reason}, in the service{'s' * (len(names) > 1)} {first_few(names, _SERVICES_MAX)}"


def _wait_reason(reader: Reader, rollout: Rollout) -> str:
    if rollout.wait_reason or not rollout.is_queued:
        return rollout.wait_reason
    ahead = rollout_with_canaries(reader, rollout.app)
    return f"it waits for the rollout of release {ahead.number}" if ahead else "it is next"


def is_approvable(
    permissions: Permissions, reader: Reader, rollout: Rollout, release: Release
) -> bool:
    """Whether the rollout waits for an approval that this token can give."""
    return (
        rollout.state is State.WAITING
        and may_approve(permissions, rollout.app)
        and is_second_person(permissions, reader, release)
    )


def _requester(permissions: Permissions, reader: Reader, app: str, release: Release) -> str:
    """Return the release's author, or "" if hidden. An approver sees it even without acl read."""
    author = release.author
    if not (author and (may_approve(permissions, app) or shown_author(permissions, author))):
        return ""
    if release.requester:
        return release.requester
    if release.person == author.accessor_id:
        return author.description or author.accessor_id
    # The person is the subject of a login, or the token whose files somebody else has resumed.
    return name_of(reader, release.person) or release.person


def _steps(rollout: Rollout) -> list[RolloutStepObject]:
    planned = rollout.planned_steps
    reached = [each.position for each in planned if each.position <= rollout.step]
    current = max(reached, default=-1) if rollout.began_index else -1

    def state(position: int) -> Literal["done", "current", "pending"]:
        if position < current or rollout.state.is_published:
            return "done"
        return "current" if position == current else "pending"

    return [
        RolloutStepObject(it.position + 1, it.name, it.count, state(it.position)) for it in planned
    ]


def may_read_instance(permissions: Permissions, instance: Instance) -> bool:
    may_read_service = permissions.allows("service", instance.service, "read")
    return may_read_service and permissions.allows("node", instance.node, "read")


def _shown(permissions: Permissions, canary: Canary) -> Canary:
    """Hide an instance's error unless the token may read all profiles: it may quote any value."""
    hides_error = canary.error and permissions.hides_some("key", folder_of(canary.instance.app))
    return replace(canary, error=HIDDEN) if hides_error else canary


class GetRollout(
    Query[RolloutObject | Refused], tag="config-rollout-get", frozen=True, kw_only=True
):
    """Returns one rollout of an application, whether it is running or has ended."""

    app: str
    number: int = 0  # the release; 0 for the application's unfinished or last release
    is_brief: Annotated[bool, Since(4)] = False  # only what each instance may know

    uses_subject_index = True
    filtered_by = ("key", "node", "service")
    visible = unfiltered

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if self.is_brief:
            permissions.validate("key", prefix_of(self.app), "read")
        elif not may_list(permissions, self.app):
            validate_reader(permissions, folder_of(self.app))

    @override
    def run_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, RolloutObject | Refused]:
        if self.number:
            rollout = get_rollout(reader, self.app, self.number)
        else:
            rollout = (
                unfinished_rollout(reader, self.app)
                or next(iter(queued_rollouts(reader, self.app)), None)
                or last_rollout(reader, self.app)
            )
        if rollout is None:
            text = "the application has no such release: see `registry release list`"
            return 0, Refused(text, "not-found")
        rollout = carrier_of(reader, rollout)
        if not self.is_brief:
            return 0, progress_of(permissions, reader, rollout)
        times = strategy_object(replace(rollout.strategy, steps=(), services=()))
        brief = progress_of(Permissions(), reader, rollout)  # as for a token without any right
        return 0, replace(brief, terms=times if rollout.steps else None)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (rollout_topic(self.app),)
