"""Finds out why a program cannot start. These functions read files, so they may block.

The kernel's error often misleads: "no such file" is also its answer for a script that exists, but
whose interpreter does not.
"""

import codecs
import errno
import json
import os
import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from registry.runtime import start_state

#: The exit statuses with which a shell or `env` reports that it could not start a program.
NOT_STARTED_STATUSES = (126, 127)
PROCESS_LIMIT = "a limit of processes is reached; see `ulimit -u` and systemd's TasksMax"

#: Linux reads this much of a file to find its interpreter.
_HEAD_BYTES = 256
_ERRORS_OF_FILES = (errno.ENOENT, errno.EACCES, errno.ENOEXEC, errno.ENOTDIR)
_OTHER_CAUSES = {
    errno.EAGAIN: PROCESS_LIMIT,
    errno.ETXTBSY: "another process has the file open for writing",
}


def start_error(words: Sequence[str], error: OSError) -> str:
    """Return the message for a program that cannot start: Consul's words, then the cause."""
    name = words[0]
    path = _find(name)
    if path is None and "/" not in name and error.errno in _ERRORS_OF_FILES:
        text = f'exec: "{name}": executable file not found in $PATH'
    else:
        text = f"fork/exec {name}: {(error.strerror or str(error)).lower()}"
    if not name:
        cause = "the name of the program is empty"
    elif any("\0" in word for word in words):
        cause = "an argument contains a NUL character"
    elif error.errno not in _ERRORS_OF_FILES:
        cause = _OTHER_CAUSES.get(error.errno or 0, "")
    elif path is None:
        cause = _name_error(name)
    else:
        cause = _file_error(path, error.errno)
    return f"{text} ({cause})" if cause else text


def indirect_start_error(words: Sequence[str]) -> str:
    """Return what is wrong with a script that `sh -c` or `env` had to start, or ""."""
    name = words[0]
    if len(words) > 2 and words[1] == "-c":
        name = next(iter(words[2].split()), "")
    path = _find(name)
    cause = path and _file_error(path, None)
    return f"{name}: {cause}" if cause else ""


def foreseen_start_error(path: str) -> str:
    """Return why an executable script would not start, or "". Binary files are not judged."""
    if not os.path.isfile(path):  # opening a named pipe would block
        return _file_error(path, None)
    with suppress(OSError), open(path, "rb") as file:
        head = file.read(_HEAD_BYTES)
        return _content_error(head, None if b"\0" in head else errno.ENOEXEC)
    return ""


def _find(name: str) -> str | None:
    """Return the file that a program's name refers to, even if it is not executable."""
    if "/" in name:
        path = start_state.absolute(name)
        return path if os.path.exists(path) else None
    paths = [
        os.path.join(directory, name) for directory in os.get_exec_path(start_state.environment())
    ]
    files = filter(os.path.isfile, paths)
    return max(files, key=lambda path: os.access(path, os.X_OK), default=None)


def _name_error(name: str) -> str:
    """Explain why no file has this name. Returns "" if the file is simply missing."""
    if os.path.islink(name):
        return f"it is a link to {os.path.realpath(name)}, which is missing or out of reach"
    for parent in Path(name).parents if "/" in name else ():
        if os.path.isdir(parent) and not os.access(parent, os.X_OK):
            return f"user {os.getuid()} may not enter the directory {parent}"
    if name.startswith("~") or set(name) & set("$|&;<>*"):
        return f"no shell reads this text; write {json.dumps(['sh', '-c', name])}"
    with suppress(ValueError):  # unbalanced quotes
        if (words := shlex.split(name)) and words != [name] and _find(words[0]):
            return f"each argument must be a string of its own: {json.dumps(words)}"
    if os.path.isabs(name):
        return ""
    try:
        directory = start_state.directory() or os.getcwd()
    except OSError:
        return "the working directory was deleted; use an absolute path" if "/" in name else ""
    if "/" in name:
        return f"the path is relative to the working directory, {directory}"
    return f"for the file in {directory}, write ./{name}" if os.path.isfile(name) else ""


def _file_error(path: str, number: int | None) -> str:
    """Explain why an existing file cannot be run, or return "". `number` is the errno, if known."""
    if not os.path.isfile(path):
        return "it is a directory" if os.path.isdir(path) else "it is not a regular file"
    with suppress(OSError):
        if hasattr(os, "ST_NOEXEC") and os.statvfs(path).f_flag & os.ST_NOEXEC:
            return "its file system is mounted with noexec; move the file"
        if not os.access(path, os.X_OK):
            return f"it is not executable for user {os.getuid()}; run chmod +x {shlex.quote(path)}"
        with open(path, "rb") as file:
            return _content_error(file.read(_HEAD_BYTES), number)
    return ""


def _content_error(head: bytes, number: int | None) -> str:
    if head.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "the file begins with a byte order mark; save it as UTF-8 without BOM"
    if head.startswith(b"#!"):
        return _interpreter_error(os.fsdecode(head[2:].partition(b"\n")[0]))
    if number == errno.ENOENT and head.startswith(b"\x7fELF"):
        return "the file exists, but its dynamic loader does not; use a build for this system"
    if number != errno.ENOEXEC:
        return ""
    if b"\0" in head:
        return "it is no program for this processor and operating system"
    return "its first line must name an interpreter, such as #!/bin/sh" if head else "it is empty"


def _interpreter_error(line: str) -> str:
    if line.endswith("\r"):
        return "the file has Windows line endings (CRLF); convert it with dos2unix"
    if not line.split():
        return "its first line names no interpreter after #!"
    interpreter = line.split()[0]
    if not os.path.exists(interpreter):
        return f"its first line names the interpreter {interpreter!r}, which does not exist"
    if not (os.path.isfile(interpreter) and os.access(interpreter, os.X_OK)):
        return f"its first line names the interpreter {interpreter!r}, which is not executable"
    return ""
