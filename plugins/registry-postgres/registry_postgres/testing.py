"""Runs the installed PostgreSQL on a free loopback port, for tests and examples."""

from __future__ import annotations

import importlib.util
import os
import pwd
import secrets
import shutil
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

from registry.errors import RegistryError
from registry.testing.ports import free_ports
from registry.testing.process import wait_until

_LIMIT_S = 60.0


def _programs() -> Path | None:
    """The directory of the server's programs. Debian keeps them off the PATH."""
    found = shutil.which("initdb") or max(
        Path("/usr/lib/postgresql").glob("[1-9][0-9]/bin/initdb"), default=None
    )
    return Path(found).resolve().parent if found else None


def missing() -> str:
    """Why `LocalPostgres` or the plugin cannot run here, or ""."""
    if _programs() is None:
        return "PostgreSQL is not installed (no initdb on the PATH): apt install postgresql"
    if importlib.util.find_spec("asyncpg") is None:
        return "asyncpg is not installed: pip install asyncpg"
    return ""


class LocalPostgres:
    """A server that runs within a `with` block. It continues with the data in `directory`."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.data_dir = directory.resolve() / "data"
        self.log_file = directory / "postgres.log"
        [self.port] = free_ports(1)
        self._process: subprocess.Popen[bytes] | None = None
        self._password_file = directory / "password"
        if not self._password_file.exists():
            self._password_file.touch(0o600)
            self._password_file.write_text(secrets.token_hex(16))
        self.password = self._password_file.read_text()
        self.url = f"postgresql://registry:{self.password}@127.0.0.1:{self.port}/postgres"
        self.settings: dict[str, Any] = {"url": self.url}

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *error: object) -> None:
        self.stop()

    def start(self) -> None:
        """Return when the server accepts connections. Raises `RegistryError` if it ends instead."""
        if self._process is not None:
            return
        if not (self.data_dir / "PG_VERSION").exists():
            self._create()
        self._process = process = self._run("postgres", "-h127.0.0.1", f"-p{self.port}", "-k", "")
        try:
            wait_until(lambda: self._is_ready(process), "PostgreSQL starts", seconds=_LIMIT_S)
        except BaseException:
            self.stop(crash=True)
            raise

    def stop(self, crash: bool = False) -> None:
        """With `crash`, all processes end at once, and the next start recovers from the WAL."""
        if self._process is not None:
            self._process.send_signal(signal.SIGQUIT if crash else signal.SIGINT)
            self._process.wait(_LIMIT_S)
            self._process = None

    def restart(self, crash: bool = False) -> None:
        self.stop(crash)
        self.start()

    def _create(self) -> None:
        self.data_dir.mkdir(0o700, exist_ok=True)
        if os.geteuid() == 0:
            for path in (self.data_dir, self._password_file):
                os.chown(path, _unprivileged_user().pw_uid, -1)
        access = "--username=registry", "--auth=scram-sha-256", "--pwfile=/dev/stdin"
        if self._run("initdb", *access, "--no-locale", "--encoding=UTF8", "--no-sync").wait():
            raise RegistryError(f"initdb failed; see {self.log_file}")

    def _run(self, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        if (programs := _programs()) is None:
            raise RegistryError(missing())
        with ExitStack() as stack:
            data_dir, options = str(self.data_dir), dict[str, Any]()
            if os.geteuid() == 0:
                # PostgreSQL refuses to run as root. Another user may have no access to the parent
                # directories, so it gets the data directory as an open file.
                user, opened = _unprivileged_user(), os.open(data_dir, os.O_RDONLY)
                stack.callback(os.close, opened)
                data_dir = f"/proc/self/fd/{opened}"
                options.update(user=user.pw_uid, group=user.pw_gid, extra_groups=[])
                options.update(pass_fds=[opened])
            return subprocess.Popen(
                [programs / program, "-D", data_dir, *arguments],
                cwd="/",
                stdin=stack.enter_context(self._password_file.open("rb")),
                stdout=stack.enter_context(self.log_file.open("ab")),
                stderr=subprocess.STDOUT,
                **options,
            )

    def _is_ready(self, process: subprocess.Popen[bytes]) -> bool:
        if process.poll() is not None:
            raise RegistryError(f"PostgreSQL ended; see {self.log_file}")
        try:
            words = (self.data_dir / "postmaster.pid").read_text().split()
        except FileNotFoundError:
            return False
        return words[:1] == [str(process.pid)] and words[-1] == "ready"


def _unprivileged_user() -> pwd.struct_passwd:
    try:
        return pwd.getpwnam("postgres")
    except KeyError:
        return pwd.getpwnam("nobody")
