"""A simulated computer: everything that outlasts its processes."""

from simulation.world.files import FileSystem
from simulation.world.network import Network

_FIRST_WALL_S = 1_800_000_000.0

JOB_S_MAX = 0.002


class Host:
    """Has an address, files and two clocks. Faults change its public attributes."""

    def __init__(self, network: Network, name: str, ip: str, clock_rate: float = 1.0) -> None:
        self.network = network
        self.scheduler = network.scheduler
        self.name = name
        self.ip = ip
        self.rng = self.scheduler.rng(f"host {name}")
        self.files = FileSystem(self.wall)
        #: Without power, the host does not even refuse connections.
        self.has_power = True
        #: The longest time of one job in a thread, such as a sync.
        self.job_s_max = JOB_S_MAX
        #: Computing takes no time, but for `Process.compute`.
        self.cpu_s = 0.0
        self.wall_offset_s = _FIRST_WALL_S
        self.clock_rate = clock_rate
        self.first_uptime_s = self.rng.uniform(10, 10_000)
        network.hosts[ip] = self

    def monotonic(self) -> float:
        return self.first_uptime_s + self.scheduler.now_s * self.clock_rate

    def wall(self) -> float:
        return self.wall_offset_s + self.scheduler.now_s * self.clock_rate
