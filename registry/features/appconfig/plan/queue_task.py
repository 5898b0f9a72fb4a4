"""The leader's task that begins queued releases when their turn has come.

A queued release is planned and validated afresh, on top of what is served by then, because the
rollout before it may have failed. Its author's permissions were checked when it was made.
"""

import asyncio
from contextlib import closing
from typing import Final

from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS
from registry.api_objects.reasons import Reason
from registry.api_objects.rollouts import State
from registry.errors import InvalidInput, OverLimit
from registry.features.appconfig.plan.attempt import Attempt
from registry.features.appconfig.plan.draft import AppDraft
from registry.features.appconfig.plan.planner import KeptBack, Planner
from registry.features.appconfig.plan.release_splitter import ChunkSender, Packed
from registry.features.appconfig.proposal import Proposal
from registry.features.appconfig.rollout import storage
from registry.features.appconfig.rollout.fleet import attesting_nodes
from registry.features.appconfig.rollout.queue import next_in_queue, queued_rollouts
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.store.apply_release import ApplyRelease, Prepared
from registry.features.appconfig.tables import releases
from registry.features.appconfig.tables.objects import get_revision
from registry.features.appconfig.tables.permissions import name_of
from registry.features.appconfig.tables.reports import reports_topic
from registry.features.appconfig.tables.served_releases import SERVED_RELEASES, member_services
from registry.server.extensions import ServerParts
from registry.server.long_reads import read_on_snapshot
from registry.state.catalog.records import service_topic
from registry.state.topics import Topic
from registry.storage.store import Reader, Snapshot

#: The pause between two searches for queued releases, each of which reads all applications.
_REST_S: Final = 0.2
#: All queued releases share one quota in the sandbox.
_TENANT: Final = "queued releases"

_INVALID: Final = "it was no longer valid when its turn came: make it again to see why"


async def run_queues(server: ServerParts, sender: ChunkSender) -> None:
    """Begin queued releases until cancelled."""
    machine = server.state.machine
    topics = list[Topic]()
    while True:
        with machine.topics.waiting((releases.TOPIC, storage.TOPIC, *topics)) as changed:
            due, health = await read_on_snapshot(machine.snapshot(), _due_applications)
            for app in due:
                with closing(machine.snapshot()) as snapshot:
                    found = await _prepare(server, app, snapshot)
                if found is not None:
                    async with sender.sent(found.chunks):
                        await server.state.propose(ApplyRelease(prepared=found.prepared))
            if not due and health == topics:
                await changed.event.wait()
            topics = health
        await asyncio.sleep(_REST_S)


def _due_applications(reader: Reader) -> tuple[list[str], list[Topic]]:
    """Also return the topics of the instances for whose recovery some files wait."""
    rows = [each for each in SERVED_RELEASES.scan(reader) if each.queue]
    waiting = [
        it for it in rows if any(each.wait_reason for each in queued_rollouts(reader, it.app))
    ]
    services = sorted({name for each in waiting for name in member_services(reader, each)})
    due = [each.app for each in rows if next_in_queue(reader, each.app)]
    return due, [*map(service_topic, services), *(reports_topic(each.app) for each in waiting)]


async def _prepare(server: ServerParts, app: str, snapshot: Snapshot) -> Packed | None:
    attempt = Attempt(Proposal(), snapshot, _TENANT, ALL_PERMISSIONS, is_dry_run=False)
    if (queued := await attempt.read(lambda reader: next_in_queue(reader, app))) is None:
        return None
    draft = await attempt.read(_draft, attempt, queued)
    attesting = attesting_nodes(server.members.pool.members())
    judges = tuple(each.name for each in server.plugins().judges)
    try:
        await Planner(attempt, attesting, judges, room_bytes=0, salt=attempt.draft.base).plan(draft)
        prepared, attempt.chunks = await attempt.read(attempt.draft.prepared)
    except (InvalidInput, OverLimit) as error:
        # Any other text may quote a value, so it is not stored.
        reason = error.reason if isinstance(error, KeptBack) else Reason(detail=_INVALID)
        ended = replace(queued.in_state(State.ABORTED, reason), is_queued=False)
        prepared = Prepared(expected={app: draft.current.modify_index}, rollouts=(ended,))
    return Packed(replace(prepared, makes_release=False, dequeued=queued.number), attempt.chunks)


def _draft(attempt: Attempt, queued: Rollout, reader: Reader) -> AppDraft:
    attempt.dequeued = queued.number
    attempt.proposal = Proposal(
        rollback=queued.app if queued.rollback_of else "",
        is_immediate=queued.is_immediate,
        strategy=replace(queued.strategy, services=(), exclude=()),
    )
    if (release := releases.get_release(reader, queued.number)) and release.author:
        attempt.caller = name_of(reader, release.author.accessor_id) or release.requester
        attempt.message = release.message
    draft = attempt.load(queued.app, reader)
    draft.queue.remove(queued)
    (draft.edit,) = queued.edits
    draft.new = draft.edit.repeat(get_revision(reader, queued.revision), draft.base)
    draft.rollback_of = queued.rollback_of
    draft.ends_waiting = bool(queued.rollback_of) and not attempt.has_level_7
    draft.needs_approval = not queued.is_approved
    if draft.edit.has_files:
        draft.files_number = queued.files_number
    return draft
