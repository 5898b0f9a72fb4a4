"""Validates the addresses, sockets, directories and users that an agent needs on this host.

A reload skips this, because a running agent keeps its sockets and files even if an interface or a
directory disappears. Write permissions are checked only by a start and a dry-run start, because
`registry validate` may run as another user than the agent, and outside its systemd unit.
"""

import errno
import grp
import os
import pwd
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

from registry.agent.process.log_files import is_device
from registry.agent.process.logs import log_path
from registry.config.data_dir import own_directory
from registry.config.error_collector import ErrorCollector, MissingOnHost
from registry.config.values import AgentConfig, UnixSockets
from registry.runtime import start_state

#: Longest path of a Unix socket in bytes, without the null byte at its end.
SOCKET_PATH_MAX = 107


def host_errors(config: AgentConfig) -> ErrorCollector:
    """Return every reason why an agent with this configuration cannot start on this host."""
    errors = ErrorCollector()
    for find in (_addresses, _unix_sockets, _files, _ui, _plugins):
        for error in find(config):
            errors.add(error)
    return errors


def validate_write_permissions(config: AgentConfig) -> None:
    """Raise `ConfigError` if this process may not write what a start does. Creates nothing."""
    errors = ErrorCollector()
    for key, name in (*_written_files(config), *_written_directories(config)):
        path = Path(name).absolute()
        if is_device(path):  # a dry-run start has another /dev/stdout than the agent
            continue
        # A start creates the file and its directories if they are missing.
        nearest = next(each for each in (path, *path.parents) if os.path.exists(each))
        needed = os.W_OK if nearest == path else os.W_OK | os.X_OK
        if not os.access(nearest, needed, effective_ids=True):
            reason = (
                f"{key}: cannot write {name}: {nearest} is not writable for the agent's user or "
                "its systemd unit; if you have edited the unit, first restart without this setting"
            )
            errors.add(MissingOnHost(key, reason))
    errors.raise_any()


def socket_owner(unix: UnixSockets) -> tuple[int, int]:
    """Return the ids of user and group for `os.chown`; -1 if not set. Raises `MissingOnHost`."""
    user = unix.user
    group = unix.group
    try:
        user_id = int(user) if user.isdigit() else pwd.getpwnam(user).pw_uid if user else -1
    except KeyError:
        raise MissingOnHost("unix_sockets.user", f"unix_sockets.user: no user {user!r}") from None
    try:
        group_id = int(group) if group.isdigit() else grp.getgrnam(group).gr_gid if group else -1
    except KeyError:
        raise MissingOnHost(
            "unix_sockets.group", f"unix_sockets.group: no group {group!r}"
        ) from None
    return user_id, group_id


def _listeners(config: AgentConfig) -> Iterator[tuple[str, str]]:
    """Yield each configured listen address with its key."""
    if config.server:
        yield "bind_addr", config.bind_addr
        if config.ports.serf_wan > 0:
            yield "serf_wan", config.serf_wan
    yield "serf_lan", config.serf_lan
    for face in ("http", "https", "dns"):
        key = f"addresses.{face}" if getattr(config.addresses, face) else "client_addr"
        for address in config.listen_addresses(face):
            yield key, address


def _addresses(config: AgentConfig) -> Iterator[MissingOnHost]:
    asked = set()
    for key, address in _listeners(config):
        if address in asked or address.startswith("unix://"):
            continue
        asked.add(address)
        # The gossip addresses default to `bind_addr`.
        key = "bind_addr" if address == config.bind_addr else key
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        try:
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.bind((address, 0))
        except OSError as error:
            reason = error.strerror
            if error.errno == errno.EADDRNOTAVAIL:
                reason = "no interface of this host has that address"
            yield MissingOnHost(key, f"{key}: cannot listen on {address}: {reason}")


def _socket_paths(config: AgentConfig) -> Iterator[tuple[str, str, Path]]:
    """Yield the key, the address and the path of each Unix socket."""
    for key, address in dict.fromkeys(_listeners(config)):
        if address.startswith("unix://"):
            yield key, address, Path(start_state.socket_path(address.removeprefix("unix://")))


def _unix_sockets(config: AgentConfig) -> Iterator[MissingOnHost]:
    found = list(_socket_paths(config))
    for key, address, path in found:
        if reason := _socket_error(path, config):
            yield MissingOnHost(key, f"{key}: cannot listen on {address}: {reason}")
    if found:
        try:
            socket_owner(config.unix_sockets)
        except MissingOnHost as error:
            yield error


def _socket_error(path: Path, config: AgentConfig) -> str | None:
    if len(os.fsencode(path)) > SOCKET_PATH_MAX:
        return f"the path is longer than {SOCKET_PATH_MAX} bytes"
    if not _has_directory(path, config):
        return f"there is no directory {path.parent}"
    if os.path.lexists(path) and not stat.S_ISSOCK(path.lstat().st_mode):
        return "a file that is not a socket exists there"
    return None


def _files(config: AgentConfig) -> Iterator[MissingOnHost]:
    if config.data_dir and (reason := _path_error(config.data_dir)):
        reason = f"cannot create the data directory {config.data_dir}: {reason}"
        yield MissingOnHost("data_dir", reason)
    for key, path in _written_files(config):
        reason = _path_error(path)
        if os.path.isdir(path):
            reason = "it is a directory"
        elif key == "pid_file" and not _has_directory(path, config):
            reason = f"there is no directory {Path(path).parent}"
        if reason:
            yield MissingOnHost(key, f"{key}: cannot write {path}: {reason}")


def _written_files(config: AgentConfig) -> Iterator[tuple[str, str]]:
    """Yield the key and the path of each file that a start opens for writing."""
    if config.log_file:
        yield "log_file", str(log_path(config.log_file))
    if config.pid_file:
        yield "pid_file", config.pid_file
    if config.audit.enabled:
        for sink in config.audit.sink.values():
            yield "audit.sink", sink.path


def _written_directories(config: AgentConfig) -> Iterator[tuple[str, str]]:
    """Yield the key and the path of each directory in which a start creates files."""
    if config.data_dir and not config.dev_mode:
        yield "data_dir", str(own_directory(config.data_dir))
    for key, _, path in _socket_paths(config):
        yield key, str(path.parent)


def _has_directory(path: str | Path, config: AgentConfig) -> bool:
    """Whether the directory of a file exists, or will be created with the data directory."""
    directory = Path(path).absolute().parent
    return os.path.isdir(directory) or Path(config.data_dir).absolute().is_relative_to(directory)


def _ui(config: AgentConfig) -> Iterator[MissingOnHost]:
    if (directory := config.ui_config.dir) and not os.path.isdir(directory):
        yield MissingOnHost("ui_config.dir", f"ui_config.dir: there is no directory {directory}")


def _plugins(config: AgentConfig) -> Iterator[MissingOnHost]:
    for path in config.plugins.absent_dirs():
        reason = f"plugins.dirs: {path} is not a directory or a .py file"
        yield MissingOnHost("plugins.dirs", reason)


def _path_error(path: str) -> str | None:
    """Return why this file or directory can never be created, or None."""
    try:
        os.stat(path)
    except FileNotFoundError, PermissionError:
        return None
    except (OSError, ValueError) as error:
        return getattr(error, "strerror", None) or str(error)
    return None
