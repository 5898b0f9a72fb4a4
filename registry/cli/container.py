"""The first process of the container image: prepares the directories and runs the command.

The image follows the conventions of the official Consul image, so that compose files written for it
work unchanged:

    agent …              an agent on /consul/data and /consul/config; these are volumes
    consul …, members …  the command line; for `consul agent …`, see `container_settings`
    sh, …                any other program, as root

    CONSUL_DATA_DIR          instead of /consul/data
    CONSUL_CONFIG_DIR        instead of /consul/config
    CONSUL_LOCAL_CONFIG      configuration as JSON, written to local.json in that directory
    CONSUL_BIND_INTERFACE    the interface whose address is `-bind`
    CONSUL_CLIENT_INTERFACE  the interface whose address is `-client`
    CONSUL_BIND, CONSUL_CLIENT
                             whole flags, such as -bind=10.0.0.1; they override the interfaces
    CONSUL_ALLOW_PRIVILEGED_PORTS
                             if set, the agent and its scripts may listen on ports below 1024
    CONSUL_UID, CONSUL_GID   the user and the group to run as, instead of `consul`
    CONSUL_DISABLE_PERM_MGMT if set, the agent runs as the container's user, and the owners of the
                             directories are not changed

The agent and the command line run as the user `consul`. This process keeps running: it forwards
signals, and reaps the orphaned processes of checks and watches.
"""

import ctypes
import os
import pwd
import shutil
import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from registry.cli.command import PROGRAM
from registry.cli.container_settings import IMAGE_CONFIG_DIR, write_local_config
from registry.cli.table import COMMANDS
from registry.runtime.process_names import name_this_process

DATA_DIR = Path("/consul/data")
CONFIG_DIR = Path("/consul/config")

USER = "consul"

#: The names of the command line program. The image has both.
PROGRAMS = (PROGRAM, "consul")

_FIRST_WORDS = {name.split()[0] for name in COMMANDS}

#: Signals that the kernel sends for an error of the process itself: blocking them has no effect.
_OWN_FAULTS = {signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL}

_PRIVILEGED_PORTS = "CONSUL_ALLOW_PRIVILEGED_PORTS"

# From linux/prctl.h and linux/capability.h.
_SET_KEEPCAPS = 8
_CAP_AMBIENT = 47
_AMBIENT_RAISE = 2
_CAPABILITY_VERSION = 0x20080522
_NET_BIND_SERVICE = 10


@dataclass(frozen=True, slots=True)
class Account:
    """The user that the agent runs as."""

    uid: int
    gid: int
    home: str


def account_of(environment: Mapping[str, str]) -> Account | None:
    """Return the user to run as, or None to keep the container's user.

    Raises `ValueError` if CONSUL_UID or CONSUL_GID is not a number.
    """
    if os.getuid() != 0 or "CONSUL_DISABLE_PERM_MGMT" in environment:
        return None
    user = pwd.getpwnam(USER)

    def number(name: str, default: int) -> int:
        text = environment.get(name) or str(default)
        if not (text.isascii() and text.isdigit()):
            raise ValueError(f"{name} must be a number, not {text!r}")
        return int(text)

    return Account(
        number("CONSUL_UID", user.pw_uid), number("CONSUL_GID", user.pw_gid), user.pw_dir
    )


def data_dir_of(environment: Mapping[str, str]) -> Path:
    return Path(environment.get("CONSUL_DATA_DIR") or DATA_DIR)


def config_dir_of(environment: Mapping[str, str]) -> Path:
    return Path(environment.get("CONSUL_CONFIG_DIR") or CONFIG_DIR)


def command_line(words: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """The command to run, given the arguments of the container."""
    if not words or words[0].startswith("-"):
        return [PROGRAM, *words]
    if words[0] == "agent":
        # If a flag occurs twice, the last one counts, so the user's flags go last.
        directories = (
            f"-data-dir={data_dir_of(environment)}",
            f"-config-dir={config_dir_of(environment)}",
        )
        return [PROGRAM, "agent", *directories, *words[1:]]
    if words[0] in _FIRST_WORDS or shutil.which(words[0]) is None:
        return [PROGRAM, *words]  # the program itself reports an unknown command
    return list(words)


def data_dirs(command: Sequence[str]) -> Iterator[Path]:
    """Each directory that a command line names with `-data-dir`."""
    for word, following in zip(command, [*command[1:], ""], strict=True):
        name, is_joined, value = word.partition("=")
        if name in ("-data-dir", "--data-dir") and (value or following):
            yield Path(value if is_joined else following)


def change_owner(directory: Path, account: Account) -> None:
    """Make the account the owner of a directory and its contents, if it is not the owner already.

    Volumes belong to root or to the user of another image. Some owners cannot be changed, for
    example of a configuration that is mounted read-only. The agent reports files that it cannot
    read.
    """
    if not directory.is_dir() or directory.stat().st_uid == account.uid:
        return
    kept: list[OSError] = []
    # Work bottom-up. The top directory changes last, so that an interrupted run is repeated at the
    # next start.
    for parent, _, files in os.walk(directory, topdown=False):
        for path in (*(Path(parent, name) for name in files), Path(parent)):
            try:
                os.chown(path, account.uid, account.gid, follow_symlinks=False)
            except OSError as error:
                kept.append(error)
    if kept:
        print(f"==> could not change the owner of {len(kept)} file(s): {kept[0]}", file=sys.stderr)


def run(command: Sequence[str], account: Account | None) -> int:
    """Run a command as the account, or as the current user. Returns its exit status.

    All signals are sent to the process group of the command, so that they pass through a shell.
    """
    signals = signal.valid_signals() - _OWN_FAULTS
    # Block signals before the fork: an early signal then waits for `sigwait`.
    signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    child = os.fork()
    if child == 0:
        _exec_command(command, account, signals)
    while True:
        number = signal.sigwait(signals)
        if number != signal.SIGCHLD:
            _pass_on(child, number)
        elif (status := _reap(child)) is not None:
            return status


def _exec_command(
    command: Sequence[str], account: Account | None, signals: set[signal.Signals]
) -> None:
    """Replace this child process by the command. Never returns."""
    try:
        os.setpgid(0, 0)
        if os.isatty(0):
            os.tcsetpgrp(0, os.getpgrp())
        allows_ports = _PRIVILEGED_PORTS in os.environ and command[0] in PROGRAMS
        if account is not None:
            if allows_ports:
                _prctl(_SET_KEEPCAPS, 1)
            os.setgroups([account.gid])
            os.setgid(account.gid)
            os.setuid(account.uid)
            os.environ["HOME"] = account.home
        if allows_ports and os.getuid() != 0:
            _allow_privileged_ports()
        # Python ignores these signals, and the next program would inherit that.
        for number in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, signals)
        os.execvp(command[0], list(command))
    except BaseException as error:
        print(f"==> cannot run {command[0]}: {error}", file=sys.stderr, flush=True)
        os._exit(127)


def _prctl(option: int, first: int, second: int = 0) -> int:
    return int(ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (first, second, 0, 0))))


def _allow_privileged_ports() -> None:
    """Let the program that we exec bind ports below 1024, with an ambient capability.

    A failure is only printed, because most containers with their own network can bind these ports
    anyway. Source: capabilities(7).
    """
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION, 0)
    bit = 1 << _NET_BIND_SERVICE
    sets = (ctypes.c_uint32 * 6)(bit, bit, bit)  # effective, permitted, inheritable
    has_failed = ctypes.CDLL(None).capset(header, sets)
    if has_failed or _prctl(_CAP_AMBIENT, _AMBIENT_RAISE, _NET_BIND_SERVICE):
        remedy = "start the container as root, with the capability NET_BIND_SERVICE"
        print(f"==> {_PRIVILEGED_PORTS} has no effect: {remedy}", file=sys.stderr, flush=True)


def _pass_on(child: int, number: int) -> None:
    try:
        os.killpg(child, number)
    except ProcessLookupError:
        os.kill(child, number)  # the child has no process group yet, or has just ended


def _reap(child: int) -> int | None:
    """Reap all ended processes. Returns the exit status of the child if it is among them."""
    status = None
    while True:
        try:
            found, how = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return status
        if not found:
            return status
        if found == child:
            code = os.waitstatus_to_exitcode(how)
            status = code if code >= 0 else 128 - code


def main(words: Sequence[str] | None = None) -> int:
    environment = os.environ
    data_dir = data_dir_of(environment)
    config_dir = config_dir_of(environment)
    command = command_line(sys.argv[1:] if words is None else words, environment)
    try:
        account = account_of(environment) if command[0] in PROGRAMS else None
        # The agent's user may be unable to create this file, and other commands read it too.
        local = write_local_config(config_dir, environment)
        if local and account is not None:
            os.chown(local, account.uid, account.gid)
    except (OSError, ValueError) as error:
        print(f"==> {error}", file=sys.stderr)
        return 1
    environment[IMAGE_CONFIG_DIR] = str(config_dir)
    if account is not None:
        with suppress(OSError):  # the agent reports a directory that it cannot use
            data_dir.mkdir(parents=True)
        for directory in {data_dir, config_dir, *data_dirs(command)}:
            change_owner(directory, account)
    return run(command, account)


if __name__ == "__main__":
    name_this_process("init")
    sys.exit(main())
