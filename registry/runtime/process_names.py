"""Gives helper processes names of their own, on Linux.

A helper is a Python interpreter that runs one of our files. Under that name and command line, a
health check such as `pgrep python` would find the helper, and pass although its program has died.
"""

#: `pgrep` reads `comm`. `pgrep -f` reads the memory of the arguments, whose bounds are fields 48
#: and 49 of `stat` (proc(5)). Python has copied its arguments, so they can be overwritten.
_RENAME = """
def rename(name):
    with open("/proc/self/comm", "wb") as comm:
        comm.write(name)
    with open("/proc/self/stat", "rb") as stat:
        start, end = map(int, stat.read().rpartition(b")")[2].split()[45:47])
    with open("/proc/self/mem", "r+b", 0) as memory:
        memory.seek(start)
        memory.write(name.ljust(end - start, bytes(1)))
try:
    rename(b"rgy-{role}")
except (OSError, ValueError):
    pass
"""

#: Runs the file in the first argument, as `python FILE` does. `runpy` would slow down the start.
RUN_FILE = """
import sys
del sys.argv[0]
with open(sys.argv[0], "rb") as source:
    code = compile(source.read(), sys.argv[0], "exec")
exec(code)
"""


def name_this_process(role: str) -> None:
    """Name this process `rgy-ROLE`."""
    exec(named(role, ""), {})


def named(role: str, code: str) -> str:
    """Return code for `python -c` that names its process `rgy-ROLE`, and then runs `code`."""
    return _RENAME.format(role=role) + code
