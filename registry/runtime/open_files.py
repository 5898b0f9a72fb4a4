"""Divides the open files of the process, so that callers cannot take those that the store needs.

A server stops if its store cannot open a file. So incoming connections get only a part of the
limit (`registry.runtime.listener`). The rest is the reserve for the store, checks and outgoing
connections.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Final

if sys.platform != "win32":  # commands import this module there too
    import resource

#: More files than this are never used.
FILES_MAX: Final = 65_536

#: Most incoming connections of all ports together, because each one also takes memory.
CONNECTIONS_MAX: Final = 32_768

#: Most connections that the kernel queues for a port. They need no file until they are accepted.
BACKLOG: Final = 4096

#: Callers can also make the agent open files. Each purpose gets this part of the reserve.
OUTGOING_PARTS: Final = {"checks": 4, "recursors": 8, "gossip": 8}

#: The files of an idle agent: its ports, logs, event loops, and connections to other servers.
_IDLE_FILES: Final = 64

#: The soft limit before `raise_limit`, or 0 if it was not raised. Child processes get it back:
#: programs that use `select` fail with higher descriptors, and some close each possible one.
original_limit = 0


def raise_limit() -> None:
    """Raise the soft limit as far as the hard limit allows."""
    global original_limit
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (_bounded(hard), 10_240):  # macOS refuses more, whatever its hard limit says
        with suppress(ValueError, OSError):
            if wanted > _bounded(soft):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                original_limit = soft
            return


def limit() -> int:
    """Return how many files the process may have open."""
    return _bounded(resource.getrlimit(resource.RLIMIT_NOFILE)[0])


def reserve() -> int:
    """Return how many files are kept from incoming connections: half of a low limit."""
    return max(limit() // 4, min(limit() // 2, 4096))


def connections_max() -> int:
    """Return how many incoming connections all ports may have together."""
    return min(limit() - reserve(), CONNECTIONS_MAX)


def outgoing_max(purpose: str) -> int:
    """Return how many checks, questions to recursors or gossip streams may run at once."""
    return max(2, (reserve() - _IDLE_FILES) // OUTGOING_PARTS[purpose])


def _bounded(files: int) -> int:
    return FILES_MAX if files == resource.RLIM_INFINITY else min(files, FILES_MAX)
