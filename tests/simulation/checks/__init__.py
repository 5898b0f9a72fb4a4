"""Rules that hold whatever the workload is. Each run has all of them."""

from simulation.checks.availability import Availability
from simulation.checks.base import Check
from simulation.checks.dumps import Dumps
from simulation.checks.durability import Durability
from simulation.checks.entries import Entries
from simulation.checks.invariants import Invariants
from simulation.checks.leaders import Leaders
from simulation.checks.leases import Leases
from simulation.checks.leftovers import Leftovers
from simulation.checks.levels import Levels
from simulation.checks.logs import Logs
from simulation.checks.quorums import Quorums
from simulation.checks.recovery import Recovery
from simulation.checks.replicas import Replicas
from simulation.checks.voters import Voters

CHECKS: list[type[Check]] = [
    Leaders,
    Durability,
    Entries,
    Quorums,
    Leases,
    Replicas,
    Dumps,
    Voters,
    Logs,
    Availability,
    Recovery,
    Leftovers,
    Levels,
    Invariants,
]
