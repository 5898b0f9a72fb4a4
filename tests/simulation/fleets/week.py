"""What happens to a fleet in an ordinary week. None of it may take a good release back."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from simulation.fleets.programs import FAILS, FETCHES, ONCE, REPORTS, Habits
from simulation.fleets.site import CHECK_S, GRACE_S, TIMEOUT_S

if TYPE_CHECKING:
    from simulation.fleets.fleet import Fleet

#: A restart fits into the grace time, together with the next run of the check.
_DOWN_S = 3, GRACE_S - CHECK_S - 2


async def _rolling_deployment(fleet: Fleet) -> None:
    for old in fleet.living:
        fleet.add(old.profile, old.habits)
        await fleet.site.sleep(old.habits.start_s + fleet.rng.uniform(5, 30))
        old.remove()


async def _stop_and_deploy(fleet: Fleet) -> None:
    for each in (old := fleet.living):
        each.remove()
    await fleet.site.sleep(fleet.rng.uniform(2, 45))
    for each in old:
        fleet.add(each.profile, each.habits)


async def _restart(fleet: Fleet) -> None:
    await fleet.rng.choice(fleet.living).restart(fleet.rng.uniform(*_DOWN_S))


async def _rolling_restart(fleet: Fleet) -> None:
    for each in fleet.living:
        await each.restart(fleet.rng.uniform(*_DOWN_S))
        await fleet.site.sleep(2 * CHECK_S)


async def _maintenance(fleet: Fleet) -> None:
    """It is short if no other program does the same work."""
    one = fleet.rng.choice(fleet.living)
    one.is_in_maintenance = True
    one.changed.set()
    await fleet.site.sleep(fleet.rng.uniform(10, 900 if len(fleet.like(one)) > 1 else 90))
    one.is_in_maintenance = False
    one.changed.set()


async def _scaling(fleet: Fleet) -> None:
    for _ in range(2):
        fleet.scale()
        await fleet.site.sleep(fleet.rng.uniform(0, 300))


async def _scaling_to_zero(fleet: Fleet) -> None:
    """All workers stop, and come back later."""
    workers = [program for program in fleet.living if program.is_worker]
    for program in workers:
        program.remove()
    await fleet.site.sleep(fleet.rng.uniform(10, 900))
    for program in workers:
        fleet.add(program.profile, program.habits)


async def _jobs(fleet: Fleet) -> None:
    """Short jobs read the configuration, and may overlap."""
    profile = fleet.rng.choice(fleet.living).profile
    habits = Habits(fleet.rng.choice((REPORTS, FETCHES, ONCE)), 0, FAILS, True, "job")
    running = []
    for _ in range(fleet.rng.randint(1, 12)):
        running.append(fleet.add(profile, habits))
        await fleet.site.sleep(fleet.rng.uniform(1, 60))
        while len(running) > fleet.rng.randint(0, 2):
            running.pop(0).remove()
    for job in running:
        job.remove()


async def _warnings(fleet: Fleet) -> None:
    """All programs warn for a while. A step waits for that to end."""
    for has_warning in (True, False):
        for each in fleet.living:
            each.has_warning = has_warning
            each.changed.set()
        await fleet.site.sleep(TIMEOUT_S if has_warning else 0)


async def _stopped_neighbour(fleet: Fleet) -> None:
    """A program without the release stops, and stays registered."""
    if others := [each for each in fleet.living if each.got.tag != fleet.oracle.tag]:
        fleet.rng.choice(others).stop()


async def _rare_heartbeats(fleet: Fleet) -> None:
    for each in fleet.living:
        each.heartbeat_s = TIMEOUT_S - CHECK_S


EVENTS: dict[str, Callable[[Fleet], Awaitable[None]]] = {
    "a rolling deployment": _rolling_deployment,
    "a deployment that stops all": _stop_and_deploy,
    "a restart": _restart,
    "a rolling restart": _rolling_restart,
    "maintenance": _maintenance,
    "scaling": _scaling,
    "scaling to zero": _scaling_to_zero,
    "jobs": _jobs,
    "warnings": _warnings,
    "a stopped neighbour": _stopped_neighbour,
    "rare heartbeats": _rare_heartbeats,
}


def end_events(fleet: Fleet) -> None:
    for each in fleet.living:
        if each.is_dead:
            each.remove()
            fleet.add(each.profile, each.habits)
        each.has_warning = False
        each.heartbeat_s = CHECK_S - 1
        each.changed.set()
