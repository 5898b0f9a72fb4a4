"""Checks a proposal against running and rolled-back releases, and plans its rollout."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.errors import PermissionDenied
from registry.features.appconfig.files.content import SHARED
from registry.features.appconfig.files.policy import DEFAULT_TERMS, EACH_PROFILE, Terms
from registry.features.appconfig.releases.approval import companions, needs_approval
from registry.features.appconfig.releases.comparing import VARIANTS_MAX, Case, Comparison
from registry.features.appconfig.releases.drafts import Draft
from registry.features.appconfig.releases.editing import replaced
from registry.features.appconfig.releases.pitfalls import pitfalls
from registry.features.appconfig.releases.proposals import Plan, PlannedStep, Proposal
from registry.features.appconfig.rollouts.choosing import grouped, groups_of
from registry.features.appconfig.rollouts.commands import validate_stopper
from registry.features.appconfig.rollouts.fleet import (
    Candidate,
    gaps_of,
    health_by_place,
    read_fleet,
    reported_variants,
)
from registry.features.appconfig.rollouts.queries import may_read_instance
from registry.features.appconfig.rollouts.records import (
    APPROVAL,
    Gap,
    Rollout,
    Target,
    Trial,
    Variant,
)
from registry.features.appconfig.rollouts.storage import running_rollouts
from registry.features.appconfig.store.objects import get_revision
from registry.features.appconfig.store.releases import RELEASES, current_release
from registry.features.appconfig.store.reports import REPORTS
from registry.features.appconfig.store.revisions import Scope
from registry.features.appconfig.store.rights import may_list, may_roll_back, prefix_of
from registry.runtime.wall_clock import now_ms
from registry.storage.store import Reader
from registry.values.quote import first_few

#: The instances that a plan names for each step.
_NAMED_MAX: Final = 5


@dataclass(slots=True)
class RolloutPlanner:
    """Each method that takes a reader runs in the background, on the snapshot of the draft."""

    proposal: Proposal
    draft: Draft
    plan: Plan
    permissions: Permissions
    #: The fingerprints of the changes of each application whose configuration changes.
    changes: dict[str, tuple[int, ...]] = field(default_factory=dict)
    #: The withdrawn changes that it has again, as the number of a release and an application.
    repeated: list[tuple[int, str]] = field(default_factory=list)
    _withdrawn: dict[str, dict[int, tuple[int, ...]]] = field(default_factory=dict)
    _targets: list[Target] = field(default_factory=list)
    _changed_profiles: dict[str, list[str]] = field(default_factory=dict)
    _warnings: list[str] = field(default_factory=list)
    _unapproved: list[str] = field(default_factory=list)

    @property
    def is_immediate(self) -> bool:
        """A rollback is for emergencies: it has a rollout only if it asks for one."""
        proposal = self.proposal
        return (
            proposal.is_immediate
            or bool(proposal.removed)
            or (self.draft.was_published and proposal.terms is None)
        )

    # Other releases

    def meet_running(self, writer: Permissions, reader: Reader) -> None:
        """Decide for each running rollout: it continues, is aborted, or blocks the proposal."""
        draft, plan, others = self.draft, self.plan, []
        for rollout in running_rollouts(reader):
            if not (common := [app for app in rollout.owners if app in draft.new]):
                others.append(rollout)
            elif not self.is_immediate and all(self._is_wanted(app, reader) for app in common):
                plan.running.append(rollout.number)
                others.append(rollout)
                for app in common:
                    del draft.new[app]
            elif self.proposal.edit or self._is_beside(rollout, common):
                if draft.changed:
                    plan.errors.append(_wait_text(rollout))
            elif any(self._discards_edit(app, reader) for app in common):
                plan.errors.append(f"this would undo an edit in the web UI; {_wait_text(rollout)}")
            else:
                _validate_abort(writer, rollout)
                plan.aborts.append(rollout.number)
        changed = draft.changed
        is_urgent = self.is_immediate and all(may_roll_back(writer, app) for app in changed)
        # A release may wait for days, and must not keep another team from ending an outage.
        is_repair = draft.was_published or (self.proposal.assignments and not self.proposal.upload)
        for rollout in others:  # the two releases were not validated together
            if changed and SHARED in (*changed, *rollout.owners):
                if is_urgent:
                    if rollout.phase == APPROVAL and not is_repair:
                        _validate_abort(writer, rollout)
                    plan.aborts.append(rollout.number)
                else:
                    plan.errors.append(_wait_text(rollout))
        for release in RELEASES.scan(reader):
            for app in release.changes if release.number in plan.aborts else release.withdrawn:
                self._withdrawn.setdefault(app, {})[release.number] = release.changes.get(app, ())

    def _is_wanted(self, app: str, reader: Reader) -> bool:
        """Whether the rollout already has the proposal. For files alone, overrides are ignored."""
        proposal, wanted = self.proposal, self.draft.new[app]
        running = get_revision(reader, current_release(reader, app).rollout_revision)
        only_files = proposal.upload and not (proposal.assignments or proposal.drops_overrides)
        return running.content == wanted.content if only_files else running == wanted

    def _discards_edit(self, app: str, reader: Reader) -> bool:
        """Whether it would lose an edit that is still being rolled out. An emergency may."""
        proposal = self.proposal
        is_urgent = proposal.rollback or (self.is_immediate and not proposal.upload)
        if is_urgent or proposal.drops_overrides:
            return False
        running = get_revision(reader, current_release(reader, app).rollout_revision)
        old, new = self.draft.old[app].content, self.draft.new[app].content
        return bool(replaced(running, old) & replaced(running, new))

    def _is_beside(self, rollout: Rollout, apps: list[str]) -> bool:
        """Whether the proposal is limited to profiles that the rollout does not change."""
        profiles = self.proposal.profiles
        own = {prefix_of(Scope(app, name)).decode() for app in apps for name in profiles}
        return bool(profiles) and own.isdisjoint(rollout.prefixes)

    # Its applications

    def case(self, app: str, reader: Reader) -> Case:
        """The draft's case, with what the instances report and with the withdrawn changes."""
        case = self.draft.case(app, reader)
        found = reported_variants(reader, app, case.overridden)
        self.plan.has_more |= len(found) > VARIANTS_MAX
        # A guarded profile needs neither a file nor an instance that reports it.
        policy = case.old[app].content.approval
        guarded = [Variant((it,)) for it in policy if it != EACH_PROFILE]
        return replace(
            case, variants=found[:VARIANTS_MAX] + guarded, withdrawn=self._withdrawn.get(app, {})
        )

    def note(self, case: Case, found: Comparison, reader: Reader) -> None:
        """Take the comparison of one application."""
        app, content = case.app, case.new[case.app].content
        reported = reported_variants(reader, app, case.overridden)
        if waits := needs_approval(case, found, reported):
            self._unapproved.append(app)
        if self.draft.shows(self.permissions, app):
            self._warnings += found.broken + pitfalls(replace(case, variants=reported))
            self._warnings += found.covered if self.proposal.assignments else ()
            # A rollback that works at once needs no advice about the policy.
            if app in self.draft.new and (waits or found.errors or not case.former):
                self._warnings += _policy_warnings(case, reported)
        if not found.changed:
            return
        self.changes[app] = found.fingerprints
        self.repeated += ((number, app) for number in found.repeated)
        if app != SHARED:
            terms = (self.proposal.terms or Terms()).over(content.terms).over(DEFAULT_TERMS)
            unchanged = tuple(found.unchanged)
            self._targets.append(
                Target(app=app, terms=terms, overridden=case.overridden, unchanged=unchanged)
            )
            self._changed_profiles[app] = sorted(
                {each.profiles[0] for each in found.changed if len(each.profiles) == 1}
            )

    def withdrawn_errors(self) -> Iterator[str]:
        """Refuse files that repeat a rolled-back change, which is most likely an accident."""
        if not self.proposal.upload or self.proposal.is_retry:
            return
        again = (each for each in self.repeated if each[0] not in self.plan.aborts)
        for number, own in grouped(again, lambda each: each[0]).items():
            names = [app for _, app in own if may_list(self.permissions, app)] or [SHARED]
            yield (
                f"release {number} was rolled back, and the files repeat its changes to "
                f"{', '.join(names[:5])}: if you have fixed the cause, use -retry; "
                "otherwise revert them, or choose other applications with -app"
            )

    # Its own rollout

    def rollout(self, attesting: Collection[str], reader: Reader) -> Rollout | None:
        """Describe the rollout in the plan, and return it. None if the release needs none."""
        targets = [] if self.is_immediate else self._targets
        proposed = [each for each in targets if each.app in self.draft.new]
        for target in proposed:
            for service in target.terms.services:  # the verdict shows its health
                self.permissions.validate("service", service, "read")
        fleets = {it.app: list(read_fleet(reader, it, attesting, now_ms())) for it in targets}
        rollout = Rollout(
            owners=tuple(self.draft.changed),
            prefixes=tuple(each.decode() for each in self.draft.changed_prefixes()),
            targets=tuple(targets),
            salt=self.plan.base,
            gaps=tuple(gap for app, fleet in fleets.items() for gap in self._gaps(app, fleet)),
            unapproved=tuple(self._unapproved),
        )
        steps = [step for each in targets for step in self._steps(rollout, each, fleets[each.app])]
        if not steps:
            rollout = replace(rollout, targets=())
        self._describe(rollout, steps, fleets)
        tried = {each.application for each in steps}
        for target in proposed:
            self.plan.errors += self._service_errors(target, reader)
            if fleets[target.app] and target.app not in tried:
                self.plan.errors.append(
                    f"each instance of {target.app} that could try it is in maintenance: "
                    "wait, or use -now"
                )
        return rollout if steps or rollout.unapproved else None

    def _service_errors(self, target: Target, reader: Reader) -> list[str]:
        """A typo must not skip the rollout. A manifest may name services that do not run yet."""
        named = target.terms.services
        unknown = [each for each in named if not health_by_place(reader, each)]
        is_flag = self.proposal.terms is not None and self.proposal.terms.services
        if not (is_flag or (len(unknown) == len(named) and any(REPORTS.scan(reader, target.app)))):
            return []
        return [
            f"the service {each} has no instance to try {target.app} on: name another, or use -now"
            for each in unknown[:1]
        ]

    def _describe(
        self, rollout: Rollout, steps: list[PlannedStep], fleets: Mapping[str, list[Candidate]]
    ) -> None:
        plan, permissions = self.plan, self.permissions
        plan.steps = sorted(
            (it for it in steps if may_list(permissions, it.application)), key=lambda it: it.step
        )
        plan.gaps = [each for each in rollout.gaps if may_list(permissions, each.app)]
        plan.unapproved = sorted(
            {it if may_list(permissions, it) else SHARED for it in rollout.unapproved}
        )
        plan.warnings += dict.fromkeys(self._warnings)  # those about `_shared` repeat
        plan.bake_ms = rollout.bake_ms
        labels = {name for fleet in fleets.values() for each in fleet for name in each.labels}
        terms = self.proposal.terms or Terms()
        for step in terms.steps:
            if ":" in step and step not in labels and fleets:
                plan.errors.append(f"the step {step} names no instance whose configuration changes")

    def _gaps(self, app: str, fleet: list[Candidate]) -> list[Gap]:
        variants = filter(None, (each.instance.variant for each in fleet))
        used = {name for each in variants for name in each.profiles}
        unused = [name for name in self._changed_profiles[app] if name not in used]
        gaps = gaps_of(app, fleet)
        if fleet and unused:
            gaps.append(Gap(app, 0, f"no instance reports the profile {', '.join(unused[:10])}"))
        return gaps

    def _steps(
        self, rollout: Rollout, target: Target, fleet: list[Candidate]
    ) -> Iterator[PlannedStep]:
        """The steps of one application, if its instances stay as they are."""
        trials: list[Trial] = []
        for at in range(rollout.steps if fleet else 0):
            name = replace(rollout, step=at).step_of(target)
            groups = groups_of(trials, fleet, rollout.salt)
            taken = [each for group in groups for each in group.lacking(name)]
            trials += (Trial(instance=each, number=0, step=at) for each in taken)
            shown = (it for it in taken[:_NAMED_MAX] if may_read_instance(self.permissions, it))
            if taken or (trials and name == "all"):
                yield PlannedStep(
                    target.app, at + 1, name, len(taken), [f"{it.id} ({it.node})" for it in shown]
                )


def _policy_warnings(case: Case, reported: Collection[Variant]) -> Iterator[str]:
    app, new = case.app, case.new[case.app]
    if found := companions(case, set(new.content.approval), reported):
        names = first_few(sorted(found), _NAMED_MAX)
        yield (
            f"instances of {app} combine {names} with a profile that needs approval, and are "
            f"protected only while they report it: list {names} under approval"
        )


def _validate_abort(writer: Permissions, rollout: Rollout) -> None:
    try:
        validate_stopper(writer, rollout)
    except PermissionDenied as error:
        text = f"Permission denied: {_wait_text(rollout)} (aborting needs another token)"
        raise PermissionDenied(text, error.decision) from error


def _wait_text(rollout: Rollout) -> str:
    number = rollout.number
    if rollout.phase == APPROVAL:
        return f"release {number} waits for approval: approve or abort it"
    return (
        f"release {number} is being rolled out: use `registry release wait {number}`, or abort it"
    )
