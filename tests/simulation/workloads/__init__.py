"""Clients of the API. Each one records its answers, and judges them at the end."""

from simulation.workloads.base import Workload
from simulation.workloads.delays import LockDelays
from simulation.workloads.inserts import Inserts
from simulation.workloads.registers import Registers
from simulation.workloads.releases import Releases
from simulation.workloads.services import Services
from simulation.workloads.sessions import SessionLives
from simulation.workloads.stale_reads import StaleReads
from simulation.workloads.transactions import TransactionHistories
from simulation.workloads.views import Views
from simulation.workloads.watches import BlockingReads

WORKLOADS: list[type[Workload]] = [
    Registers,
    Inserts,
    Services,
    TransactionHistories,
    BlockingReads,
    StaleReads,
    SessionLives,
    LockDelays,
    Views,
    Releases,
]
