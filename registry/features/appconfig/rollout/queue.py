"""The releases of an application that wait for their turn.

A release is queued while a secret is rolled out, because its failure would take the secret back
too. It is also queued while it waits for approval beside another change, so that neither ends the
other. A queued rollout is `RUNNING` or `WAITING`, and has one edit, but no phase and no instances.
Files with a `wait_reason` stay queued until the instances that earlier files harmed have recovered.

A later release takes what it sets out of the queued edits. So these never overlap, and can begin in
any order. The leader begins them (`plan/queue_task.py`).
"""

from typing import Final

from msgspec.structs import replace

from registry.api_objects.reasons import Reason
from registry.api_objects.rollouts import State
from registry.features.appconfig.rollout.last_rollback import is_harm_lasting, last_rollback_of
from registry.features.appconfig.rollout.lifecycle import announce, end_rollout
from registry.features.appconfig.rollout.records import RETURNING, Rollout
from registry.features.appconfig.rollout.storage import (
    activity_of,
    attended_rollout,
    get_rollout,
    put_rollout,
    unfinished_rollout,
)
from registry.features.appconfig.tables.edits import Edit, surviving
from registry.features.appconfig.tables.objects import get_revision
from registry.features.appconfig.tables.served_releases import put_served_release, served_release_of
from registry.state.base import Transaction
from registry.storage.store import Reader

#: The most queued releases of one application. They are never removed to make room.
QUEUE_MAX: Final = 32


def queued_rollouts(reader: Reader, app: str) -> list[Rollout]:
    found = (get_rollout(reader, app, number) for number in served_release_of(reader, app).queue)
    return list(filter(None, found))


def rollout_with_canaries(reader: Reader, app: str) -> Rollout | None:
    """Return the rollout that harm would take back: it runs, or is untried and still watched."""
    pending = unfinished_rollout(reader, app)
    if pending is not None and pending.state is State.RUNNING:
        return pending
    return attended_rollout(reader, app) if activity_of(reader, app).fallback else None


def must_wait(reader: Reader, app: str, edit: Edit, *, goes_alone: bool = False) -> bool:
    """Whether a release with this edit has to wait for the rollout that has canaries.

    With `goes_alone`, it also waits for a rollout without secrets.
    """
    if (rollout := rollout_with_canaries(reader, app)) is None:
        return False
    if rollout.phase == RETURNING:
        return True
    safe = activity_of(reader, app).fallback or served_release_of(reader, app)
    tried = Edit.between(
        get_revision(reader, safe.revision), get_revision(reader, rollout.revision)
    )
    is_new_value = edit.has_only_secrets and not edit.targets.isdisjoint(tried.secrets)
    return not is_new_value and (goes_alone or bool(tried.secrets))


def next_in_queue(reader: Reader, app: str) -> Rollout | None:
    """Return a queued release whose turn has come. Secrets go first, and each goes alone."""
    ready = (each for each in queued_rollouts(reader, app) if each.state is State.RUNNING)
    for each in sorted(ready, key=lambda it: not it.edits[0].secrets):
        if each.wait_reason and is_harm_lasting(last_rollback_of(app, reader), reader):
            continue
        (edit,) = each.edits
        is_urgent = each.is_immediate or each.rollback_of
        if is_urgent or not must_wait(reader, app, edit, goes_alone=bool(edit.secrets)):
            return each
    return None


def enqueue(tx: Transaction, rollout: Rollout) -> None:
    """Add a new rollout to the queue, or store the new state of a queued rollout."""
    current = served_release_of(tx, rollout.app)
    put_served_release(tx, replace(current, queue=tuple(sorted({*current.queue, rollout.number}))))
    announce(tx, rollout)


def set_aside(tx: Transaction, app: str) -> None:
    """Move the release that waits for approval into the queue, where it goes on waiting."""
    if (rollout := unfinished_rollout(tx, app)) is not None:
        current = served_release_of(tx, app)
        put_served_release(tx, replace(current, rollout=0, queue=(*current.queue, rollout.number)))
        put_rollout(tx, replace(rollout, is_queued=True))


def dequeue(tx: Transaction, rollout: Rollout) -> Rollout:
    """Take a rollout out of the queue. The caller stores the returned rollout."""
    current = served_release_of(tx, rollout.app)
    queue = tuple(each for each in current.queue if each != rollout.number)
    put_served_release(tx, replace(current, queue=queue))
    return replace(rollout, is_queued=False)


def end_queued(tx: Transaction, rollout: Rollout, state: State, reason: Reason) -> None:
    announce(tx, dequeue(tx, rollout).in_state(state, reason))


def reject(tx: Transaction, rollout: Rollout, name: str, message: str) -> None:
    """End a release that waits for approval, in the queue or not, and record who has done so."""
    rollout = replace(rollout, is_withdrawn=True, rejected_by=name)
    reason = Reason("rejected", message)
    if rollout.is_queued:
        end_queued(tx, rollout, State.ABORTED, reason)
    else:
        end_rollout(tx, rollout, State.ABORTED, reason, withdraws=True)


def rest_of(queued: Rollout, later: Edit, *, ends_waiting: bool) -> tuple[Edit, ...]:
    """Return what a later release leaves of a queued release."""
    is_waiting = queued.state is State.WAITING
    rest = () if ends_waiting and is_waiting else surviving(queued.edits, later)
    # An approval is for a whole release, and never for a part of it.
    return () if rest != queued.edits and (is_waiting or queued.is_approved) else rest


def overrule(
    tx: Transaction, app: str, later: Edit, *, is_rollback: bool, ends_waiting: bool
) -> None:
    """Take what a later release sets out of the queued releases, and end those that are empty."""
    for each in queued_rollouts(tx, app):
        if (rest := rest_of(each, later, ends_waiting=ends_waiting)) == each.edits:
            continue
        if rest:
            enqueue(tx, replace(each, edits=rest))
        elif is_rollback:
            end_queued(tx, replace(each, is_withdrawn=True), State.ABORTED, Reason("rolled-back"))
        else:
            end_queued(tx, each, State.REPLACED, Reason(detail="a later change has replaced it"))
