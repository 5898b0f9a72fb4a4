"""Clients of the API. Each one records its answers, and judges them at the end."""

from simulation.workloads.base import Workload
from simulation.workloads.inserts import Inserts
from simulation.workloads.registers import Registers
from simulation.workloads.services import Services

WORKLOADS: list[type[Workload]] = [Registers, Inserts, Services]
