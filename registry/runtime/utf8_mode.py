"""Makes arguments, variables, file names and text files UTF-8 in every locale."""

import locale
import os
import sys
from contextlib import suppress

#: An option of the interpreter that carries the name of the process across the restart.
_NAME_OPTION = "registry_process_name"


def restart_in_utf8_mode() -> None:
    """In a locale with another encoding, replace this process by one in Python's UTF-8 mode.

    The mode can only be chosen at the start. Unlike `PYTHONUTF8`, `-X utf8` does not reach the
    programs that we start. Does nothing on Windows, which cannot replace a process.
    """
    if name := sys._xoptions.get(_NAME_OPTION):
        with suppress(OSError), open("/proc/self/comm", "wb") as comm:
            comm.write(os.fsencode(name))  # so that `pgrep registry` still finds the process
    elif os.name == "posix" and locale.getpreferredencoding(False).lower() != "utf-8":
        name = _about_process("comm").strip() or b"registry"
        # Prefer the original bytes: decoding and encoding changes some in multibyte locales.
        words = _about_process("cmdline").split(b"\0")[:-1] or [*map(os.fsencode, sys.orig_argv)]
        options = [b"-Xutf8", f"-X{_NAME_OPTION}=".encode() + name]
        os.execv(sys.executable, [os.fsencode(sys.executable), *options, *words[1:]])


def _about_process(name: str) -> bytes:
    with suppress(OSError), open(f"/proc/self/{name}", "rb") as file:
        return file.read()
    return b""
