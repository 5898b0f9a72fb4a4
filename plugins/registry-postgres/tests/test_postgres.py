"""The plugin against a real PostgreSQL."""

import asyncio
import os
import re
import signal
import socket
import sys
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path

import asyncpg
import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from registry_postgres import connections, listener, open_log, statements
from registry_postgres.log import PostgresLog
from registry_postgres.settings import Settings
from registry_postgres.testing import (
    LocalPgBouncer,
    LocalPostgres,
    missing,
    missing_pgbouncer,
    url_of,
)

from registry.errors import RegistryError
from registry.hooks import AppendRefused, Item
from registry.runtime.certificates import new_authority, new_certificate, new_key, public_key
from registry.testing.log_engine import LogEngineContract, read_all

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(missing()), reason=missing())]

README = (Path(__file__).resolve().parents[1] / "README.md").read_text()
SESSIONS = "FROM pg_stat_activity WHERE application_name = 'registry'"
REFUSE_ASYNCHRONOUS_WRITES = """
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN ASSERT current_setting('synchronous_commit') = 'on'; RETURN NULL; END $$;
""" + "".join(
    f"CREATE CONSTRAINT TRIGGER refuse AFTER INSERT OR UPDATE OR DELETE ON {table} "
    "INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION refuse();"
    for table in statements.TABLES
)
Open = Callable[..., PostgresLog]


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalPostgres]:
    with LocalPostgres(tmp_path_factory.mktemp("postgres")) as server:
        yield server


@pytest.mark.essential
class TestContract(LogEngineContract):
    @pytest.fixture
    def open_log(self, postgres: LocalPostgres) -> Open:
        return partial(open_log, Settings(**postgres.settings))


@pytest.fixture
async def opened(postgres: LocalPostgres) -> AsyncIterator[Open]:
    """Opens the test's log with changed settings."""
    name = uuid.uuid4().hex
    async with AsyncExitStack() as stack:

        def opened(**changes: str) -> PostgresLog:
            log = PostgresLog(Settings(**postgres.settings | changes), name)
            stack.push_async_callback(log.close)
            return log

        yield opened


@pytest.fixture
async def log(opened: Open) -> PostgresLog:
    log = opened()
    await log.append(await log.claim("a", 600), 1, [b"1"])
    return log


@pytest.fixture
async def admin(postgres: LocalPostgres) -> AsyncIterator[asyncpg.Connection]:
    connection = await asyncpg.connect(postgres.url)
    yield connection
    connection.terminate()


async def until_blocked(admin: asyncpg.Connection) -> None:
    async with asyncio.timeout(20):
        while not await admin.fetchval("SELECT count(*) FROM pg_locks WHERE NOT granted"):
            pass


@asynccontextmanager
async def silenced(admin: asyncpg.Connection) -> AsyncIterator[None]:
    """Pause the plugin's present sessions: their sockets stay open, but nothing answers."""
    # A session that has sent its answer may not yet wait for the next query.
    when_all_wait = "HAVING every(wait_event IS NOT DISTINCT FROM 'ClientRead')"
    pids: list[int] = []
    async with asyncio.timeout(20):
        while not pids:
            pids = await admin.fetchval(f"SELECT array_agg(pid) {SESSIONS} {when_all_wait}")

    def send(number: int) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    send(signal.SIGSTOP)
    try:
        async with asyncio.timeout(20):
            yield
    finally:
        send(signal.SIGCONT)


@pytest.mark.essential
@pytest.mark.parametrize("crash", [False, True])
async def test_entries_and_claim_survive_a_restart(
    postgres: LocalPostgres, log: PostgresLog, crash: bool
) -> None:
    await log.wait(0)
    await asyncio.gather(log.wait(1), asyncio.to_thread(postgres.stop, crash))
    with pytest.raises(RegistryError, match=f"127.0.0.1:{postgres.port}: "):
        await log.read(1)
    postgres.start()
    assert await log.claim("b", 600) == 0
    await asyncio.gather(log.wait(1), log.append(1, 2, [b"2"]))
    assert await log.read(1) == [b"1", b"2"]


@pytest.mark.essential
@pytest.mark.parametrize("change", ["epoch = 2", "trimmed = 2"])
async def test_an_append_checks_again_after_it_waited_for_the_lock(
    log: PostgresLog, admin: asyncpg.Connection, change: str
) -> None:
    await admin.execute(f"BEGIN; UPDATE registry_logs SET {change}")
    append = asyncio.gather(log.append(1, 2, [b"late"]))
    await until_blocked(admin)
    await admin.execute("COMMIT")
    with pytest.raises(AppendRefused):
        await append


async def test_a_hung_read_delays_neither_a_renewal_nor_its_cancellation(
    log: PostgresLog, admin: asyncpg.Connection
) -> None:
    async with silenced(admin), asyncio.TaskGroup() as group:
        read = group.create_task(log.read(1))
        assert await group.create_task(log.claim("a", 600)) == 1
        assert read.cancel()


async def test_silent_connections_cost_one_call(
    log: PostgresLog, admin: asyncpg.Connection
) -> None:
    await asyncio.gather(*(log.read(1) for _ in range(3)))
    async with silenced(admin):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(log.read(1), 0.01)
        assert await log.read(1) == [b"1"]


@pytest.mark.parametrize("limit_s", [None, 0.2], ids=["one wait", "cancelled waits"])
async def test_a_silent_listener_is_replaced(
    log: PostgresLog,
    opened: Open,
    admin: asyncpg.Connection,
    monkeypatch: pytest.MonkeyPatch,
    limit_s: float | None,
) -> None:
    monkeypatch.setattr(listener, "SILENCE_S", 0.5)
    await log.wait(0)
    async with silenced(admin):
        await opened().append(1, 2, [b"2"])
        while True:
            with suppress(TimeoutError):
                await asyncio.wait_for(log.wait(1), limit_s)
                break
        await log.wait(1)


async def test_a_notification_ends_a_wait_without_a_query(
    log: PostgresLog, opened: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "SILENCE_S", 600)
    follower = opened()
    await follower.wait(0)
    monkeypatch.delattr(statements, "END")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(follower.wait(1), 0.01)
    await asyncio.wait_for(asyncio.gather(follower.wait(1), log.append(1, 2, [b"2"])), 20)


async def test_a_long_log_is_read_and_trimmed_in_steps(
    opened: Open, admin: asyncpg.Connection
) -> None:
    log = opened(schema="long")
    await log.append(await log.claim("a", 600), 1, [b"x"])
    await admin.execute(
        "INSERT INTO long.registry_batches SELECT log, n, n, entries "
        "FROM long.registry_batches, generate_series(2, 9000) AS n"
    )
    assert len(await read_all(log)) == 9000
    await log.trim(8998)
    assert await admin.fetchval("SELECT count(*) FROM long.registry_batches") == 2


async def test_servers_create_the_tables_at_the_same_time(opened: Open) -> None:
    epochs = await asyncio.gather(*(opened(schema="user").claim(name, 600) for name in "abcdef"))
    assert sum(epochs) == 1


@pytest.mark.essential
async def test_the_permissions_in_the_readme_are_enough(
    postgres: LocalPostgres, opened: Open, admin: asyncpg.Connection
) -> None:
    await admin.execute(
        "CREATE USER plain PASSWORD 'p@ss'; CREATE SCHEMA own; GRANT USAGE ON SCHEMA own TO plain"
    )
    log = opened(url=postgres.url.replace("registry", "plain"), password="p@ss", schema="own")
    with pytest.raises(RegistryError, match=r'permission denied .*see "Permissions"'):
        await log.read(1)
    script = README.split("```sql")[1].split("```")[0]
    assert all(table.strip() in script for table in statements.TABLES.values())
    await admin.execute("SET search_path = own;" + script.replace("TO registry", "TO plain"))
    for position in (1, 2):
        await log.append(await log.claim("a", 600), position, [b"x"])
    await log.trim(1)
    await log.wait(1)
    assert await log.read(2) == [b"x"]
    assert await log.put("key", b"2", version=await log.put("key", b"1"), epoch=1)
    await log.delete("key")


@pytest.mark.essential
@pytest.mark.parametrize(
    ("default", "used"), [("off", "on"), ("local", "on"), ("remote_apply", "remote_apply")]
)
async def test_commits_are_synchronous(
    postgres: LocalPostgres, admin: asyncpg.Connection, default: str, used: str
) -> None:
    await admin.execute(f"ALTER ROLE registry SET synchronous_commit = '{default}'")
    pool = connections.PrimaryPool(Settings(**postgres.settings), "log")
    [[found]] = await pool.fetch("SHOW synchronous_commit")
    pool.close()
    await admin.execute("ALTER ROLE registry RESET ALL")
    assert found == used


async def test_a_direct_connection_plans_a_statement_once(postgres: LocalPostgres) -> None:
    pool = connections.PrimaryPool(Settings(**postgres.settings), "log")
    uses = "SELECT max(generic_plans) FROM pg_prepared_statements"
    found = [(await pool.fetch(uses))[0][0] for _ in range(3)]
    pool.close()
    assert found[-1] == 3


@pytest.mark.essential
async def test_a_wrong_password_is_not_quoted(opened: Open) -> None:
    with pytest.raises(RegistryError, match="password authentication failed") as caught:
        await opened(password="hunter2").read(1)
    assert "hunter2" not in str(caught.value)


@pytest.mark.essential
async def test_a_standby_is_refused_until_its_promotion(
    postgres: LocalPostgres, log: PostgresLog
) -> None:
    (postgres.data_dir / "standby.signal").touch()
    await asyncio.to_thread(postgres.restart)
    admin = await asyncpg.connect(postgres.url)
    try:
        with pytest.raises(RegistryError, match="it is a standby"):
            await log.read(1)
    finally:
        await admin.execute("SELECT pg_promote()")
        await admin.close()
    await log.append(1, 2, [b"2"])


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_dead_and_silent_hosts_are_skipped(
    postgres: LocalPostgres, opened: Open, monkeypatch: pytest.MonkeyPatch, is_cancelled: bool
) -> None:
    monkeypatch.setattr(connections, "HOST_LIMIT_S", 600)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hosts = f"@127.0.0.1:{silent.getsockname()[1]},127.0.0.1:1,"
        log = opened(url=postgres.url.replace("@", hosts))
        if is_cancelled:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(log.read(1), 0.01)
        assert await asyncio.wait_for(log.claim("a", 600), 20) == 1


@pytest.mark.essential
async def test_a_put_checks_the_epoch_again_after_it_waited_for_the_lock(
    log: PostgresLog, admin: asyncpg.Connection
) -> None:
    await admin.execute("BEGIN; UPDATE registry_logs SET epoch = 2")
    put = asyncio.gather(log.put("key", b"late", epoch=1))
    await until_blocked(admin)
    await admin.execute("COMMIT")
    assert await put == [0]


@pytest.mark.essential
async def test_a_dump_is_used_once_it_is_restored_completely(
    postgres: LocalPostgres, opened: Open, log: PostgresLog
) -> None:
    version = await log.put("key", b"1")
    postgres.sql("CREATE DATABASE restored")
    rows, start, keys = postgres.dump().partition("ALTER TABLE ONLY public.")
    copy = opened(url=url_of(postgres, database="restored"))
    # Recent versions of pg_dump enclose the script in commands for psql.
    rows, keys = (re.sub(r"(?m)^\\(un)?restrict .*", "", part) for part in (rows, start + keys))
    postgres.sql(rows, "restored")
    with pytest.raises(RegistryError, match="finish or repeat the restore"):
        await copy.read(1)
    postgres.sql(keys, "restored")
    assert (await copy.read(1), await copy.get("key")) == ([b"1"], Item(b"1", version))
    assert await copy.put("other", b"2") > version


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """No host counts as silent, however slow the machine is."""
    monkeypatch.setattr(connections, "HOST_LIMIT_S", 600)
    monkeypatch.setattr(connections, "GRACE_S", 600)
    monkeypatch.setattr(connections, "REVIEW_S", 0)


@pytest.mark.essential
@pytest.mark.usefixtures("patient")
async def test_hosts_are_chosen_by_their_log_and_timeline(
    postgres: LocalPostgres, opened: Open, tmp_path: Path
) -> None:
    with (
        LocalPostgres(tmp_path / "old") as old,
        old.standby(tmp_path / "new", is_synchronous=False) as new,
    ):
        url = url_of(old, new)
        old_host = f"127.0.0.1:{old.port}"
        new_host = f"127.0.0.1:{new.port}"
        running = opened(url=url)
        await running.append(await running.claim("a", 600), 1, [b"1"])
        [warning] = (await running.describe()).warnings
        assert f"commits on {old_host} are not synchronous" in warning

        # A database without the log loses, although it comes first.
        postgres.sql(f"CREATE USER both_ SUPERUSER PASSWORD '{old.password}'")
        old.sql(f"CREATE USER both_ SUPERUSER PASSWORD '{old.password}'")
        beside = (
            url_of(old).replace("registry", "both_").replace("@", f"@127.0.0.1:{postgres.port},")
        )
        assert await opened(url=beside).read(1) == [b"1"]

        # The former primary still runs, and has the longer log.
        old.wait_for(new)
        await (of_items := opened(url=url)).get("key")
        new.promote()
        await opened(url=old.url).put("key", b"lost")
        await running.append(1, 2, [b"lost"])
        waiting = asyncio.gather(running.wait(2))
        assert await opened(url=url).read(1) == [b"1"]
        found = await running.describe()
        assert (found.host, found.generation) == (new_host, 2)
        assert f"{old_host} accepts writes beside the primary {new_host}" in found.warnings[0]
        await opened(url=url).append(1, 2, [b"2", b"3"])
        await waiting
        assert await running.read(2) == [b"2", b"3"]
        assert await of_items.get("key") is None

        await asyncio.to_thread(new.stop)
        with pytest.raises(RegistryError):  # the first call may still find a closing connection
            await running.read(1)
        with pytest.raises(
            RegistryError, match=f"{old_host}: it is a former primary.*; {new_host}"
        ):
            await running.read(1)


@pytest.mark.skipif(bool(missing_pgbouncer()), reason=missing_pgbouncer())
class TestBehindPgBouncer(LogEngineContract):
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def pooler(
        cls, postgres: LocalPostgres, tmp_path_factory: pytest.TempPathFactory
    ) -> Iterator[LocalPgBouncer]:
        """Its database has defaults that the plugin cannot change for a session."""
        postgres.sql(
            "CREATE DATABASE pooled; ALTER DATABASE pooled SET synchronous_commit = off;"
            "ALTER DATABASE pooled SET default_transaction_isolation = 'repeatable read'"
        )
        with LocalPgBouncer(tmp_path_factory.mktemp("pgbouncer"), postgres) as pooler:
            yield pooler

    @pytest.fixture
    def open_log(self, pooler: LocalPgBouncer) -> Open:
        return partial(open_log, Settings(url=url_of(pooler, database="pooled"), schema="own"))

    async def test_commits_are_synchronous_and_nothing_stays_in_the_pool(
        self, postgres: LocalPostgres, opened: Open, tmp_path: Path
    ) -> None:
        state = """SELECT pg_backend_pid(), array(SELECT pg_listening_channels()),
            array(SELECT name FROM pg_prepared_statements),
            array(SELECT name || setting FROM pg_settings WHERE source <> 'default')"""
        with LocalPgBouncer(tmp_path, postgres, size=1) as pooler:
            url = url_of(pooler, database="pooled")
            other = await asyncpg.connect(url, statement_cache_size=0)
            before = await other.fetchrow(state)
            log = opened(url=url)
            await log.describe()  # creates the tables
            await other.execute(REFUSE_ASYNCHRONOUS_WRITES)
            for position in (1, 2):
                await log.append(await log.claim("a", 600), position, [b"x"])
            await log.wait(1)
            await log.trim(1)
            await log.put("key", b"1")
            await log.delete("key")
            await log.claim("a", 0)
            assert await other.fetchrow(state) == before
            other.terminate()

    @pytest.mark.parametrize("mode", ["session", "transaction", "statement"])
    @pytest.mark.parametrize("command", ["VACUUM FULL", "REINDEX TABLE"])
    async def test_calls_that_wait_for_maintenance_leave_no_backend(
        self,
        postgres: LocalPostgres,
        opened: Open,
        admin: asyncpg.Connection,
        tmp_path: Path,
        command: str,
        mode: str,
    ) -> None:
        async def until_waiting(is_right: Callable[[int], bool]) -> None:
            async with asyncio.timeout(5):
                while not is_right(await admin.fetchval(waiting)):
                    pass

        waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"
        with LocalPgBouncer(tmp_path, postgres, mode, size=10) as pooler:
            log = opened(url=pooler.url)
            await log.append(await log.claim("a", 600), 1, [b"1"])
            await log.read(1)
            await admin.execute("BEGIN; SELECT * FROM registry_batches")
            try:
                script = f"{command} registry_batches"
                maintenance = asyncio.gather(asyncio.to_thread(postgres.sql, script))
                await until_blocked(admin)
                for _ in range(2):  # on the connection that has run the statement, and on a new one
                    read = asyncio.gather(log.read(1), return_exceptions=True)
                    await until_waiting(lambda count: count > 1)
                    read.cancel()
                    await until_waiting(lambda count: count == 1)
                with pytest.raises(RegistryError, match=r"lock timeout .*a long transaction"):
                    await log.read(1)
            finally:
                await admin.execute("COMMIT")
            await maintenance
            assert await log.read(1) == [b"1"]

    async def test_a_standby_that_takes_the_place_of_the_primary_is_not_read(
        self, opened: Open, tmp_path: Path
    ) -> None:
        with LocalPostgres(tmp_path) as server, LocalPgBouncer(tmp_path, server) as pooler:
            reader = opened(url=pooler.url)
            getter = opened(url=pooler.url)
            assert (await reader.read(1), await getter.get("key")) == ([], None)
            (server.data_dir / "standby.signal").touch()
            server.restart()  # the connections to the pooler stay
            with pytest.raises(RegistryError, match="the pooler now leads to another server"):
                await reader.read(1)
            with pytest.raises(RegistryError, match="the pooler now leads to another server"):
                await getter.get("key")
            with pytest.raises(RegistryError, match="it is a standby"):
                await reader.read(1)


def serve_tls(postgres: LocalPostgres) -> None:
    """The role "certified" then logs in by certificate, for which the server's own one serves."""
    ca_key = new_key()
    key = new_key()
    day = timedelta(days=1)
    ca = new_authority(ca_key, "right", day)
    names = {"name": "certified", "dns_names": [], "addresses": ["127.0.0.1"]}
    files = {
        "ca.crt": ca,
        "wrong.crt": new_authority(new_key(), "wrong", day),
        "server.key": key,
        "server.crt": new_certificate(ca, ca_key, public_key(key), lifetime=day, **names),
        "postgresql.auto.conf": "ssl = on\nssl_ca_file = 'ca.crt'\n",
        "pg_hba.conf": "hostssl all certified all cert\nhost all registry all scram-sha-256\n",
    }
    for name, text in files.items():
        (path := postgres.data_dir / name).touch(0o600)
        path.write_text(text)
        os.chown(path, postgres.data_dir.stat().st_uid, -1)
    postgres.restart()


@pytest.mark.essential
async def test_tls(opened: Open, tmp_path: Path) -> None:
    with LocalPostgres(tmp_path) as server:
        admin = await asyncpg.connect(server.url)
        await admin.execute("CREATE USER certified SUPERUSER")
        await admin.close()
        url = f"postgresql://certified@127.0.0.1:{server.port}/postgres"
        files = server.data_dir
        with pytest.raises(RegistryError, match="rejected SSL"):
            await opened(url=server.url.replace("=prefer", "=verify-full")).read(1)
        serve_tls(server)
        client = {"cert_file": f"{files}/server.crt", "key_file": f"{files}/server.key"}
        secure = partial(opened, url=url, ca_file=f"{files}/ca.crt", **client)
        other_name = url.replace("127.0.0.1", "localhost")
        assert await secure().claim("a", 600) == 1
        assert await secure(url=f"{other_name}?sslmode=verify-ca").claim("a", 600) == 1
        for log, reason in [
            (secure(ca_file=f"{files}/wrong.crt"), "certificate verify failed"),
            (secure(url=other_name), "Hostname mismatch"),
            (secure(cert_file="", key_file=""), "requires a valid client certificate"),
        ]:
            with pytest.raises(RegistryError, match=reason):
                await log.read(1)
        for setting in ("ca_file", "key_file"):
            with pytest.raises(ValueError, match=f"{setting} /absent: .*No such file"):
                secure(**{setting: "/absent"})


async def test_the_home_directory_need_not_be_readable(
    opened: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with LocalPostgres(tmp_path) as server:
        # Unlike a missing permission, a name that is too long also stops root.
        monkeypatch.setenv("HOME", "/" + "x" * 300)
        required = server.url.replace("=prefer", "=require")
        assert await opened(url=server.url).claim("a", 600) == 1
        with pytest.raises(RegistryError, match="rejected SSL"):
            await opened(url=required).read(1)
        serve_tls(server)
        (server.data_dir / "pg_hba.conf").write_text("hostssl all all all scram-sha-256\n")
        server.restart()
        for url in (server.url, required):
            assert await opened(url=url).claim("a", 600) == 1
