"""Runs the installed PostgreSQL and PgBouncer on free loopback ports, for tests and examples."""

import importlib.util
import os
import pwd
import secrets
import shutil
import signal
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

from registry.errors import RegistryError
from registry.testing import free_ports, wait_until

_LIMIT_S = 60.0


def program_directory() -> Path | None:
    """The directory of the server's programs. Debian keeps them off the PATH."""
    found = shutil.which("initdb") or max(
        Path("/usr/lib/postgresql").glob("[1-9][0-9]/bin/initdb"), default=None
    )
    return Path(found).resolve().parent if found else None


def missing() -> str:
    """Why `LocalPostgres` or the plugin cannot run here, or ""."""
    if program_directory() is None:
        return "PostgreSQL is not installed (no initdb on the PATH): apt install postgresql"
    if importlib.util.find_spec("asyncpg") is None:
        return "asyncpg is not installed: pip install asyncpg"
    return ""


def missing_pgbouncer() -> str:
    """Why `LocalPgBouncer` cannot run here, or ""."""
    return "" if _pgbouncer() else "PgBouncer is not installed: apt install pgbouncer"


def url_of(*servers: LocalPostgres | LocalPgBouncer, database: str = "postgres") -> str:
    """A URL that lists several hosts with the same password."""
    hosts = ",".join(f"127.0.0.1:{each.port}" for each in servers)
    return f"postgresql://registry:{servers[0].password}@{hosts}/{database}?sslmode=prefer"


class LocalPostgres:
    """A PostgreSQL server that runs within a `with` block. It reuses any data in `directory`."""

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
        self.url = url_of(self)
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
        """Stop the server. With `crash` it ends at once, and must then recover from the WAL."""
        if self._process is not None:
            self._process.send_signal(signal.SIGQUIT if crash else signal.SIGINT)
            self._process.wait(_LIMIT_S)
            self._process = None

    def pid(self) -> int:
        """The parent of all processes of the running server."""
        assert self._process is not None
        return self._process.pid

    def restart(self, crash: bool = False) -> None:
        self.stop(crash)
        self.start()

    def sql(self, script: str, database: str = "postgres") -> str:
        """Run statements with `psql`, and return the rows as lines. Raises `RegistryError`."""
        options = "--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1"
        return self._client("psql", *options, database=database, text=script).strip()

    def dump(self, database: str = "postgres") -> str:
        """Return the output of `pg_dump`, which `sql` can load into another database."""
        return self._client("pg_dump", database=database)

    def standby(self, directory: Path, *, is_synchronous: bool) -> LocalPostgres:
        """Start a standby of this server, and return it once it streams. The caller stops it.

        To simulate lost writes, stop an asynchronous standby, write to this server, stop this
        server, and `promote` the standby.
        """
        directory.mkdir(parents=True, exist_ok=True)
        shutil.copy(self._password_file, directory)
        standby = LocalPostgres(directory)
        options = "--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--no-manifest"
        self._client("pg_basebackup", f"--pgdata={standby.data_dir}", *options)
        _hand_over(standby.data_dir, *standby.data_dir.rglob("*"))
        if is_synchronous:
            self.sql("ALTER SYSTEM SET synchronous_standby_names = '*'; SELECT pg_reload_conf()")
        states = "SELECT state, sync_state FROM pg_stat_replication"
        wanted = "streaming|sync" if is_synchronous else "streaming|async"
        with ExitStack() as stack:
            stack.enter_context(standby)
            wait_until(lambda: wanted in self.sql(states), "the standby streams", seconds=_LIMIT_S)
            stack.pop_all()
        return standby

    def wait_for(self, standby: LocalPostgres) -> None:
        """Return when the standby has replayed all that this server has committed."""
        end = self.sql("SELECT pg_current_wal_flush_lsn()")
        question = f"SELECT pg_last_wal_replay_lsn() >= '{end}'"
        wait_until(lambda: standby.sql(question) == "t", "the standby catches up", seconds=_LIMIT_S)

    def promote(self) -> None:
        """Start this standby if necessary, and make it a primary. The former primary is not told:
        after its next `start` it accepts connections as before."""
        self.start()
        if self.sql("SELECT pg_promote()") != "t":
            raise RegistryError(f"the promotion failed; see {self.log_file}")

    def _client(
        self, program: str, *options: str, database: str = "postgres", text: str = ""
    ) -> str:
        if (programs := program_directory()) is None:
            raise RegistryError(missing())
        command = [str(programs / program), f"--dbname={url_of(self, database=database)}", *options]
        done = subprocess.run(command, input=text, text=True, capture_output=True, check=False)
        if done.returncode:
            raise RegistryError(f"{program} failed: {done.stderr.strip()}")
        return done.stdout

    def _create(self) -> None:
        self.data_dir.mkdir(0o700, exist_ok=True)
        _hand_over(self.data_dir, self._password_file)
        access = "--username=registry", "--auth=scram-sha-256", "--pwfile=/dev/stdin"
        if self._run("initdb", *access, "--no-locale", "--encoding=UTF8", "--no-sync").wait():
            raise RegistryError(f"initdb failed; see {self.log_file}")

    def _run(self, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        if (programs := program_directory()) is None:
            raise RegistryError(missing())
        with ExitStack() as stack:
            data_dir = str(self.data_dir)
            options = dict[str, Any]()
            if os.geteuid() == 0:
                # PostgreSQL refuses to run as root. Another user may have no access to the parent
                # directories, so it gets the data directory as an open file.
                user = unprivileged_user()
                opened = os.open(data_dir, os.O_RDONLY)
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


class LocalPgBouncer:
    """A pooler in front of a `LocalPostgres`. It runs within a `with` block."""

    def __init__(
        self, directory: Path, postgres: LocalPostgres, mode: str = "transaction", size: int = 2
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        [self.port], self.password = free_ports(1), postgres.password
        self.url = url_of(self)
        self.settings: dict[str, Any] = {"url": self.url}
        self.log_file = directory / "pgbouncer.log"
        self._config = directory / "pgbouncer.ini"
        (users := directory / "users").touch(0o600)
        users.write_text(f'"registry" "{self.password}"\n')
        self._config.write_text(
            f"[databases]\n* = host=127.0.0.1 port={postgres.port}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {self.port}\nunix_socket_dir =\n"
            f"auth_type = scram-sha-256\nauth_file = {users.resolve()}\nserver_login_retry = 0\n"
            f"pool_mode = {mode}\ndefault_pool_size = {size}\n"
        )
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        if (program := _pgbouncer()) is None:
            raise RegistryError(missing_pgbouncer())
        user = ["-u", unprivileged_user().pw_name] if os.geteuid() == 0 else []
        with ExitStack() as stack:
            log = stack.enter_context(self.log_file.open("ab"))
            process = subprocess.Popen([program, *user, self._config], stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)
            wait_until(lambda: self._is_ready(process), "PgBouncer starts", seconds=_LIMIT_S)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._stack.close()

    def _is_ready(self, process: subprocess.Popen[bytes]) -> bool:
        if process.poll() is not None:
            raise RegistryError(f"PgBouncer ended; see {self.log_file}")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


def _pgbouncer() -> str | None:
    return shutil.which("pgbouncer") or shutil.which("pgbouncer", path="/usr/sbin")


def _hand_over(*paths: Path) -> None:
    """Make the server's user the owner of these files."""
    if os.geteuid() == 0:
        owner = unprivileged_user().pw_uid
        for path in paths:
            os.chown(path, owner, -1)


def unprivileged_user() -> pwd.struct_passwd:
    try:
        return pwd.getpwnam("postgres")
    except KeyError:
        return pwd.getpwnam("nobody")
