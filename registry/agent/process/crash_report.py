"""Writes the stack of each thread when the process dies of SIGSEGV, SIGBUS, SIGABRT or the like.

No Python code can run then, so `faulthandler` writes to one file descriptor that is already open.
"""

import faulthandler
import os
from functools import cache


def send_to(descriptor: int) -> None:
    """Write a crash report to this open file from now on. The caller may close its descriptor."""
    os.dup2(descriptor, _own_descriptor(), inheritable=False)
    faulthandler.enable(_own_descriptor())


@cache
def _own_descriptor() -> int:
    """Return a descriptor that is never closed, so that its number never passes to a data file."""
    return os.open(os.devnull, os.O_WRONLY)
