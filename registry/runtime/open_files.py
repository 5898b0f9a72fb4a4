"""Divides the limit of open files, so that clients cannot use up the files that the store needs.

A server stops if its store cannot open a file. So incoming connections get only a part of the
limit (`registry.runtime.listener`). The rest is the reserve for the store, checks and outgoing
connections.
"""

import asyncio
import sys
from contextlib import suppress
from typing import Final
from weakref import WeakValueDictionary

if sys.platform != "win32":  # the CLI also imports this module on Windows
    import resource

#: The most files that the agent uses, however high the system's limit is.
FILES_MAX: Final = 65_536

#: The limit on incoming connections over all ports, because each also takes memory.
CONNECTIONS_MAX: Final = 32_768

#: How many connections the kernel queues for a port. They need no file until they are accepted.
BACKLOG: Final = 4096

#: The share of the reserved files that each kind of outgoing connection may use: 4 means 1/4.
OUTGOING_PARTS: Final = {"checks": 4, "recursors": 8, "gossip": 8}

#: The files of an idle agent: its ports, logs, event loops, and connections to other servers.
_IDLE_FILES: Final = 64

#: The soft limit before `raise_limit`, or 0 if it was not raised. Child processes get this limit
#: back, because `select` fails on high descriptors, and some programs loop over every possible
#: descriptor.
original_limit = 0


def raise_limit() -> None:
    """Raise the soft limit as far as the hard limit allows."""
    global original_limit
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (_bounded(hard), 10_240):  # the fallback is the most that macOS allows
        with suppress(ValueError, OSError):
            if wanted > _bounded(soft):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                original_limit = soft
            return


def limit() -> int:
    """Return how many files the process may have open."""
    return _bounded(resource.getrlimit(resource.RLIMIT_NOFILE)[0])


def reserve() -> int:
    """How many files incoming connections must leave free: a quarter to half of the limit."""
    return max(limit() // 4, min(limit() // 2, 4096))


def connections_max() -> int:
    """Return how many incoming connections all ports may have together."""
    return min(limit() - reserve(), CONNECTIONS_MAX)


def outgoing_max(purpose: str) -> int:
    """Return how many checks, questions to recursors or gossip streams may run at once."""
    return max(2, (reserve() - _IDLE_FILES) // OUTGOING_PARTS[purpose])


def _bounded(files: int) -> int:
    return FILES_MAX if files == resource.RLIM_INFINITY else min(files, FILES_MAX)


_outgoing: WeakValueDictionary[tuple[int, str], asyncio.Semaphore] = WeakValueDictionary()


def outgoing_slots(purpose: str) -> asyncio.Semaphore:
    """Return the semaphore for one purpose of `OUTGOING_PARTS`, in this event loop."""
    key = id(asyncio.get_running_loop()), purpose
    if (slots := _outgoing.get(key)) is None:
        slots = _outgoing[key] = asyncio.Semaphore(outgoing_max(purpose))
    return slots
