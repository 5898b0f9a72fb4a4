"""How much memory the agent may use, and how much of it the children of the sandbox get.

The children have to stay below the limit of the agent's cgroup by themselves. It is not enough that
the kernel prefers to kill a child: Kubernetes sets `memory.oom.group`, which kills the agent too.

The files that are read here are the kernel's, so no read waits for a disk.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import PurePosixPath
from typing import Final

#: The sandbox's memory budget, divided by this size, gives the number of child processes.
_CHILD_BYTES: Final = 256 << 20
_CHILDREN_MAX: Final = 4

#: Bounds for a job's address space. Python itself takes 45 MiB, of which 30 MiB are shared.
_JOB_BYTES_MIN, _JOB_BYTES_MAX = 64 << 20, 512 << 20


@cache
def limit_bytes() -> int:
    """The memory of the machine, or the limit of this process's cgroup if that is lower."""
    return min([os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *cgroup_limits("/")])


def cgroup_limits(root: str) -> Iterator[int]:
    """The limits in bytes of this process's cgroup and of its parents, in version 1 or 2."""
    for line in _read(f"{root}proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            mount = ""
            names = ["memory.max", "memory.high"]
        elif "memory" in controllers.split(","):
            mount = controllers
            names = ["memory.limit_in_bytes"]
        else:
            continue
        # Read the limits of all parent cgroups too. This also covers containers, where `path` may
        # be the host's path while the container's own cgroup is mounted at the root.
        for group in (PurePosixPath(path), *PurePosixPath(path).parents):
            texts = (_read(f"{root}sys/fs/cgroup/{mount}{group}/{name}") for name in names)
            yield from (int(text) for text in texts if text.isdigit())


def children_max() -> int:
    """How many sandbox processes may exist. Together they get half of the memory limit."""
    return max(1, min(limit_bytes() // 2 // _CHILD_BYTES, _CHILDREN_MAX))


def job_bytes_max() -> int:
    """The memory for a job that starts now: an equal part of the children's budget.

    The budget is half of the memory limit. It shrinks if needed, to keep an eighth of the limit
    free for the agent's own growth.
    """
    budget_bytes = min(limit_bytes() // 2, limit_bytes() * 7 // 8 - _own_bytes())
    return max(_JOB_BYTES_MIN, min(budget_bytes // children_max(), _JOB_BYTES_MAX))


def _own_bytes() -> int:
    """The resident memory of this process, without file-backed pages that the kernel can drop."""
    if not (pages := _read("/proc/self/statm").split()):
        return 0
    return (int(pages[1]) - int(pages[2])) * os.sysconf("SC_PAGE_SIZE")


def _read(path: str) -> str:
    with suppress(OSError), open(path, "rb") as file:
        return os.fsdecode(file.read()).strip()
    return ""
