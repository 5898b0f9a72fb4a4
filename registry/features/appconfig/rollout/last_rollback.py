"""Finds the files of an application that went back last. Only the leader and queries use this."""

from typing import Final

from registry.api_objects.rollouts import State
from registry.features.appconfig.rollout.fleet import read_fleet
from registry.features.appconfig.rollout.records import Canary, Rollout
from registry.features.appconfig.rollout.storage import RESULTS, rollouts_of
from registry.features.appconfig.tables.releases import part_of
from registry.features.appconfig.tables.served_releases import served_release_of
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL

#: The states of a release that went back by itself.
FAILURES: Final = (State.FAILED, State.UNCONFIRMED)


def last_rollback_of(app: str, reader: Reader) -> Rollout | None:
    """Return the rollout that last tried newer files than those served, if it was taken back."""
    served = served_release_of(reader, app).files_number
    for each in reversed(rollouts_of(reader, app)):
        if each.is_removal and each.state.is_published:  # its history has begun again
            break
        has_run = each.began_index and each.state is not State.REPLACED
        if each.files_number > served and (each.is_withdrawn or has_run):
            return each if each.is_withdrawn else None
    return None


def canaries_in(withdrawn: Rollout | None, reader: Reader) -> tuple[Canary, ...]:
    """Return the instances that had the files, as they were at the end of the rollout."""
    evidence = RESULTS.get(reader, withdrawn.app, part_of(withdrawn.number)) if withdrawn else None
    return evidence.canaries if evidence else ()


def is_harm_lasting(withdrawn: Rollout | None, reader: Reader) -> bool:
    """Whether an instance on which this rollout has failed is still critical, or has left.

    One canary that has returned or is new makes up for all departures of its group, because a
    program that keeps crashing may leave under many ids.
    """
    if withdrawn is None or withdrawn.state not in FAILURES:
        return False
    # An instance that left in an earlier step has been replaced already.
    canaries = (
        each for each in canaries_in(withdrawn, reader) if each.has_served or not each.has_left
    )
    harmed = {each.instance.place: each.instance for each in canaries if not each.is_ready}
    fleet = read_fleet(reader, withdrawn)
    if any(each.health == CRITICAL and each.instance.place in harmed for each in fleet):
        return True
    serving = [each.instance for each in fleet if each.is_serving]
    recovered = {harmed[it.place].group for it in serving if it.place in harmed and not it.is_new}
    # Until a new instance has reported, the files could reach it only untried.
    recovered.update(each.group for each in serving if each.is_new and each.follows)
    # A service that has joined by its reports may have ended, and then has nothing left to lose.
    named, running = withdrawn.named_services, {instance.group for instance in serving}
    lost = {instance.group for instance in harmed.values() if instance.follows} - recovered
    return any(group[0] in named or group in running for group in lost)
