"""Measures the host and this process. The functions may block, so call them in a thread."""

import os
import resource
import time

import psutil


def measure_process() -> dict[str, float]:
    """Return the series that Prometheus's client libraries export for each process."""
    process = psutil.Process()
    memory = process.memory_info()
    return {
        "process_cpu_seconds_total": time.process_time(),
        "process_max_fds": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        "process_open_fds": process.num_fds(),
        "process_resident_memory_bytes": memory.rss,
        "process_start_time_seconds": process.create_time(),
        "process_virtual_memory_bytes": memory.vms,
    }


class HostMeter:
    """Measures the host's memory and CPU usage, and the disk that holds `path`."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._cpu_s: dict[str, float] = {}

    def measure(self) -> list[tuple[str, float, dict[str, str]]]:
        """Return name, value and labels of each gauge."""
        memory = psutil.virtual_memory()
        plain = {
            "memory.total": memory.total,
            "memory.available": memory.available,
            "memory.free": memory.free,
            "memory.used": memory.used,
            "memory.used_percent": memory.percent,
            "uptime": int(time.time() - psutil.boot_time()),
            **self._cpu(),
        }
        gauges = [(f"host.{name}", value, dict[str, str]()) for name, value in plain.items()]
        return gauges + self.measure_disk()

    def measure_disk(self) -> list[tuple[str, float, dict[str, str]]]:
        """Like `measure`, but only the gauges of the disk."""
        try:
            disk = self._disk()
        except OSError:  # the data directory is gone
            return []
        return [(f"host.disk.{name}", value, {"path": self._path}) for name, value in disk.items()]

    def _cpu(self) -> dict[str, float]:
        """Return percentages of all processors' time since the last call, or since the boot."""
        now = psutil.cpu_times()._asdict()
        spent = {
            state: max(0.0, seconds - self._cpu_s.get(state, 0.0))
            for state, seconds in now.items()
            if not state.startswith("guest")  # guest time is already part of `user` and `nice`
        }
        if not (total := sum(spent.values())):
            return {}
        self._cpu_s = now
        states = ("user", "system", "idle", "iowait")
        shares = {f"cpu.{state}": 100 * spent.get(state, 0.0) / total for state in states}
        return {**shares, "cpu.total": 100 - shares["cpu.idle"] - shares["cpu.iowait"]}

    def _disk(self) -> dict[str, float]:
        usage = psutil.disk_usage(self._path)
        files = os.statvfs(self._path)
        return {
            "size": usage.total,
            "used": usage.used,
            "available": usage.free,
            "used_percent": usage.percent,
            "inodes_percent": 100 * (files.f_files - files.f_ffree) / (files.f_files or 1),
        }
