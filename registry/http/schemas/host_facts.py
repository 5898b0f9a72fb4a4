"""The facts in `/v1/agent/host`: memory, processors, system and disk."""

import os
import platform
import socket
import sys
import time
from collections.abc import Mapping
from typing import Any

import psutil


def host_facts(data_dir: str) -> dict[str, Any]:
    """Collect the data of `/v1/agent/host`. Call it in a thread, because it reads files."""
    facts: dict[str, Any] = {}
    errors: list[str] = []
    parts: Mapping[str, Any] = {
        "Memory": _memory,
        "CPU": _processors,
        "Host": _system,
        "Disk": lambda: _disk(data_dir),
    }
    for name, collect in parts.items():
        try:
            facts[name] = collect()
        except (OSError, psutil.Error) as error:
            facts[name] = [] if name == "CPU" else {}
            errors.append(f"{name}: {error}")
    return {**facts, "CollectionTime": time.time_ns(), "Errors": errors or None}


def _memory() -> dict[str, Any]:
    memory = psutil.virtual_memory()
    swap = psutil.swap_memory()
    names = "total available used free active inactive buffers cached shared slab"
    rendered = {name: getattr(memory, name, 0) for name in names.split()}
    return {
        **rendered,
        "usedPercent": memory.percent,
        "swaptotal": swap.total,
        "swapfree": swap.free,
    }


def _processors() -> list[dict[str, Any]]:
    count = psutil.cpu_count() or 1
    frequency = psutil.cpu_freq()
    mhz = frequency.current if frequency else 0.0
    name = platform.processor() or platform.machine()
    return [{"cpu": number, "modelName": name, "cores": 1, "mhz": mhz} for number in range(count)]


def _system() -> dict[str, Any]:
    booted = int(psutil.boot_time())
    return {
        "hostname": socket.gethostname(),
        "uptime": max(0, int(time.time()) - booted),
        "bootTime": booted,
        "procs": len(psutil.pids()),
        "os": sys.platform,
        "platform": platform.system().lower(),
        "kernelVersion": platform.release(),
        "kernelArch": platform.machine(),
    }


def _disk(path: str) -> dict[str, Any]:
    usage = psutil.disk_usage(path)
    inodes = os.statvfs(path)
    used = inodes.f_files - inodes.f_ffree
    return {
        "path": path,
        "total": usage.total,
        "free": usage.free,
        "used": usage.used,
        "usedPercent": usage.percent,
        "inodesTotal": inodes.f_files,
        "inodesUsed": used,
        "inodesFree": inodes.f_ffree,
        "inodesUsedPercent": 100 * used / inodes.f_files if inodes.f_files else 0.0,
    }
