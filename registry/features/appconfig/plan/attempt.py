"""One attempt of the leader to plan a proposal: its snapshot, its caller and its results."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.appconfig.directory import Directory
from registry.appconfig.files.profile_selection import (
    validate_name,
)
from registry.appconfig.revisions import comparison
from registry.appconfig.revisions.revision import Revision
from registry.features.appconfig.plan.draft import AppDraft, Draft
from registry.features.appconfig.proposal import Plan, Proposal
from registry.features.appconfig.rollout.fleet import profiles_in_use
from registry.features.appconfig.rollout.last_rollback import canaries_in, last_rollback_of
from registry.features.appconfig.store.apply_release import Rejection
from registry.features.appconfig.tables.permissions import (
    claim_prefix,
    may_approve,
    may_read_folder,
    signature_of,
    validate_reader,
    validate_rollback,
)
from registry.features.appconfig.tables.spring_permissions import may_read_revisions
from registry.runtime.background import in_background
from registry.runtime.sandbox import in_sandbox
from registry.state.acl.declarations import validate_stored
from registry.state.level import state_level
from registry.storage.store import Reader, Snapshot
from registry.storage.throttled import ThrottledReader


class Conflict(Exception):
    """The proposal claims an application that belongs to another repository."""


@dataclass(slots=True)
class Attempt:
    """One attempt to prepare a proposal, based on one snapshot of the state."""

    proposal: Proposal
    snapshot: Snapshot
    tenant: str  # the caller whose quota in the sandbox is used
    permissions: Permissions
    is_dry_run: bool  # a dry run needs only read access
    draft: Draft = field(default_factory=Draft)
    plan: Plan = field(default_factory=Plan)
    sender: str = ""  # such as "plugin:git"
    caller: str = ""  # the name that a hold shows, if the token has one
    message: str = ""  # the reason that the caller has given
    dequeued: int = 0  # the number of the queued release that the leader plans afresh
    #: The parsed files, if this server has read them from its own disk. The upload is then empty.
    directory: Directory | None = None
    chunks: Sequence[bytes] = ()  # what must precede the prepared release in the log

    @property
    def has_level_7(self) -> bool:
        """False for older data until its upgrade is finished. Rules with new fields wait."""
        return state_level(self.snapshot) >= 7

    @property
    def has_level_8(self) -> bool:
        """False while an upgrade from 0.15 is open."""
        return state_level(self.snapshot) >= 8

    async def read[T](self, read: Callable[..., T], *args: Any) -> T:
        """Call `read(*args, reader)` in the background."""
        return await in_background(
            lambda throttle: read(*args, ThrottledReader(self.snapshot, throttle))
        )

    def validate_right(self, claims: Collection[str]) -> None:
        """Raise `PermissionDenied` unless the token may release these applications or claims."""
        for prefix in map(claim_prefix, claims):
            if not self.is_dry_run:
                self.permissions.validate("key", prefix, "write-tree")
            validate_reader(self.permissions, prefix)

    def validate_stored_right(self, claims: Collection[str]) -> None:
        """Like `validate_right`, for names that come from the state and not from the request.

        The error does not reveal a name that the token may not read.
        """
        for claim in claims:
            validate_stored(self.permissions, "key", claim_prefix(claim).decode(), "read")
        self.validate_right(claims)

    async def differs(self, draft: AppDraft, old: Revision, new: Revision) -> bool:
        """Whether two revisions differ for the profiles that the application's instances use."""
        if old == new or old.content.errors or new.content.errors:
            return old != new
        pair = await self.read(self.pair_in_use, draft, old, new)
        return await in_sandbox(self.tenant, comparison.differs, pair)

    def pair_in_use(
        self, draft: AppDraft, old: Revision, new: Revision, reader: Reader
    ) -> comparison.RevisionPair:
        """Return the two revisions with the profiles that the application's instances use."""
        used = profiles_in_use(draft.current, reader)
        if used:  # bad files may have made the only instance of a profile deregister
            tried = (
                canary.instance
                for canary in canaries_in(last_rollback_of(draft.app, reader), reader)
            )
            used = sorted(
                {*used, *(instance.profiles for instance in tried if instance.profiles is not None)}
            )
        reported = used if len(used) <= comparison.REPORTED_MAX else []
        return replace(self.draft.pair(draft.app, old, new, reader), reported=reported)

    def may_show(self, draft: AppDraft, reader: Reader) -> bool:
        """Whether the plan may show the application's files and values."""
        revisions = draft.old, draft.base, draft.new or draft.old
        return may_read_revisions(self.permissions, draft.current, revisions, reader)

    def validate_rollback_right(self, app: str, *, admits_approver: bool = False) -> None:
        """Raise unless the token may roll this application back, and name it in the plan."""
        validate_name(app)
        is_approver = admits_approver and may_approve(self.permissions, app)
        if not (is_approver or (self.is_dry_run and may_read_folder(self.permissions, app))):
            validate_rollback(self.permissions, app)
        self.plan.claims = [app]

    def rejection(self) -> Rejection | None:
        """Return what a rollback does to the releases that wait for approval."""
        draft = self.draft.apps.get(self.proposal.rollback)
        if draft is None or not self.has_level_7:
            return None
        name = signature_of(self.snapshot, self.permissions.accessor)
        return Rejection(draft.app, tuple(rollout.number for rollout in draft.rejected), name)

    def load(self, app: str, reader: Reader) -> AppDraft:
        is_immediate = self.proposal.is_immediate or bool(self.proposal.rollback)
        self.draft.apps[app] = AppDraft.of(reader, app, is_immediate=is_immediate)
        return self.draft.apps[app]
