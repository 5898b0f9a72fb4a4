"""The links between hosts. They lose and reorder datagrams, and delay the bytes of connections."""

import ipaddress
import socket
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from simulation.world.scheduler import Scheduler

if TYPE_CHECKING:
    from simulation.world.host import Host
    from simulation.world.sockets import Socket

Address = tuple[str, int]

_LATENCY_S = 0.0003


@dataclass(frozen=True)
class LinkFault:
    """What happens to the packets in one direction. `loss` and `duplication` are probabilities."""

    loss: float = 0
    duplication: float = 0
    delay_s_max: float = 0
    #: Only packets from or to this port; 0 means all.
    port: int = 0


class Network:
    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self.hosts: dict[str, Host] = {}  # by IP address
        self.bound: dict[tuple[int, Address], Socket] = {}  # by type and address
        self._faults: defaultdict[tuple[str, str], list[LinkFault]] = defaultdict(list)
        self._random = scheduler.rng("network").random

    @contextmanager
    def disturbed(self, links: Iterable[tuple[Host, Host]], fault: LinkFault) -> Iterator[None]:
        """Apply a fault to these pairs of sender and receiver. Faults may overlap."""
        lists = [self._faults[sender.ip, receiver.ip] for sender, receiver in links]
        for faults in lists:
            faults.append(fault)
        try:
            yield
        finally:
            for faults in lists:
                faults.remove(fault)

    def is_disturbed(self, sender: Host, receiver: Host) -> bool:
        """Whether a fault touches all ports of this link."""
        faults = self._faults[sender.ip, receiver.ip]
        return bool(faults) and not all(fault.port for fault in faults)

    def is_flawless(self, one: Host, other: Host) -> bool:
        """Whether no fault touches any port of this link, in either direction."""
        return not (self._faults[one.ip, other.ip] or self._faults[other.ip, one.ip])

    def resolve(self, name: str) -> str:
        """The name of a host resolves to its present address."""
        named = {each.name: ip for ip, each in self.hosts.items()}
        try:
            return str(ipaddress.IPv4Address(named.get(name, name)))
        except ValueError:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from None

    def arrivals(self, source: Address, target: Address) -> list[float]:
        """The times at which a packet arrives that is sent now: none if it is lost."""
        random = self._random
        counts = self.scheduler.counts
        sender = source[0]
        receiver = target[0]
        if receiver not in self.hosts or not self.hosts[receiver].has_power:
            return []
        times = [self.scheduler.now_s + _LATENCY_S * (0.5 + random())]
        for fault in self._faults[sender, receiver]:
            if fault.port not in (0, source[1], target[1]):
                continue
            if random() < fault.loss:
                counts["packet lost"] += 1
                return []
            if fault.delay_s_max:
                counts["packet delayed"] += 1
                times[0] += random() * fault.delay_s_max
            if random() < fault.duplication:
                counts["packet duplicated"] += 1
                times.append(times[0] + random())
        return times
