"""Keeps a process in the directory of its build, and knows which build will start next.

An upgrade moves a link such as `/opt/registry-current` while the process runs. Python remembers
paths as they were given. So without this module, a late import or a helper process would follow the
link to the other build.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path


class _Start:
    """How this process was started, with the links unresolved."""

    python = sys.executable
    #: The `registry` program, and the file that it led to. Empty for `python -m registry`.
    program = ""
    resolved_program = ""


def keep_own_directory() -> None:
    """Resolve the links in the paths from which this process imports, and starts its helpers."""
    if os.name != "posix":
        return
    if sys.modules["__main__"].__spec__ is None:
        with suppress(OSError):  # the working directory was deleted
            _Start.resolved_program = os.path.realpath(sys.argv[0])
            _Start.program = str(Path(sys.argv[0]).absolute())
    # Not the file itself: in a virtual environment, it is a link to the host's Python.
    directory, name = os.path.split(sys.executable)
    sys.executable = os.path.join(_resolved(directory), name)
    sys.prefix = _resolved(sys.prefix)
    sys.exec_prefix = _resolved(sys.exec_prefix)
    sys.path[:] = map(_resolved, sys.path)
    for module in list(sys.modules.values()):
        names = getattr(module, "__dict__", {})
        if isinstance(names.get("__path__"), list):  # a package imports its modules from there
            names["__path__"][:] = map(_resolved, names["__path__"])
            if file := names.get("__file__"):
                directory, name = os.path.split(file)
                names["__file__"] = os.path.join(_resolved(directory), name)


def next_start() -> tuple[str, str]:
    """Return the Python that would run if the command of this process were repeated now.

    The second value is the `registry` program if its link has moved, and otherwise "". Reads the
    disk.
    """
    if _Start.program and (now := os.path.realpath(_Start.program)) != _Start.resolved_program:
        return os.path.join(os.path.dirname(now), "python"), now
    return _Start.python, ""


def _resolved(path: str) -> str:
    return os.path.realpath(path) if os.path.isabs(path) else path
