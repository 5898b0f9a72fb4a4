"""A real Patroni with its default timing beside each agent, and a writer of rows at each of them.

`REGISTRY_TEST_PATRONI` names the program; else it is `patroni` on the path. The writers ask no
agent who the primary is: each tries its own PostgreSQL all the time.
"""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import combinations, count, pairwise
from pathlib import Path
from typing import Any, NamedTuple

import asyncpg
import pytest
from registry_postgres.testing import missing, program_directory, unprivileged_user

from registry.testing.agent_cluster import loopback_address
from registry.testing.ports import free_ports
from registry.testing.process import START_LIMIT_S, AgentProcess, wait_until
from support.loads.fleet_load import PAUSE_S, REQUEST_TIMEOUT_S, eventually

PATRONI_VARIABLE = "REGISTRY_TEST_PATRONI"
_SCOPE = "db"
#: Patroni runs one cycle in 10 s, and one after each change of its leader key.
_CYCLES_PER_SECOND_MAX = 10
_ERRORS = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)


def the_patroni() -> Path:
    """Return the program, or fail: a campaign that skips Patroni would show too little."""
    if reason := missing():
        pytest.fail(reason)
    if found := shutil.which(os.environ.get(PATRONI_VARIABLE, "patroni")):
        return Path(found).absolute()
    pytest.fail(f"pip install 'patroni[consul,psycopg3]', or name it in {PATRONI_VARIABLE}")


class Commit(NamedTuple):
    row: int
    sent: float
    acknowledged: float


class Node:
    """Patroni and its PostgreSQL."""

    def __init__(self, home: Path, name: str, agent: AgentProcess, token: str) -> None:
        self.name = name
        self.address = loopback_address()
        self.log_path = agent.root / f"{name}.log"
        self.config_path = home / f"{name}.yml"
        self._data_dir = home / name
        self._port, api_port = free_ports(2, self.address)
        self._password = token
        sql = f"{self.address}:{self._port}"
        api = f"{self.address}:{api_port}"
        postgresql = {
            "listen": sql,
            "connect_address": sql,
            "data_dir": str(self._data_dir),
            "bin_dir": str(program_directory()),
            "pgpass": str(home / f"{name}.pgpass"),
            "authentication": {
                "superuser": {"username": "postgres", "password": token},
                "replication": {"username": "replicator", "password": token},
            },
            "pg_hba": [f"host {each} all 127.0.0.0/8 md5" for each in ("all", "replication")],
            "parameters": {"unix_socket_directories": "", "fsync": "off"},
            "basebackup": [{"checkpoint": "fast"}, "no-sync"],
        }
        config = {
            "scope": _SCOPE,
            "name": name,
            "consul": {"host": agent.http_address, "token": token, "register_service": True},
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {"dcs": {"ttl": 30}, "initdb": [{"encoding": "UTF8"}, "no-sync"]},
            "postgresql": postgresql,
        }
        self.config_path.write_text(json.dumps(config))

    @contextmanager
    def running(self) -> Iterator[None]:
        options: dict[str, Any] = {}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            user = unprivileged_user()
            os.chown(self._data_dir.parent, user.pw_uid, -1)
            options.update(user=user.pw_uid, group=user.pw_gid, extra_groups=[])
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                # Patroni spins while its agent is down, and here all machines share the cores.
                ["nice", the_patroni(), self.config_path],
                cwd="/",
                env={"PATH": os.defpath},
                stdout=log,
                stderr=log,
                **options,
            )
        try:
            yield
        finally:
            self.process.kill()
            self.process.wait()
            with suppress(FileNotFoundError, ProcessLookupError):
                pid = (self._data_dir / "postmaster.pid").read_text().split()[0]
                os.kill(abs(int(pid)), signal.SIGQUIT)

    def has_spun(self) -> bool:
        """Whether Patroni has been in a busy loop, as when its blocking reads do not block."""
        lines = self.log_path.read_text().splitlines()
        seconds = Counter(line.partition(",")[0] for line in lines if "no action" in line)
        return max(seconds.values(), default=0) > _CYCLES_PER_SECOND_MAX

    async def connect(self) -> Any:
        url = f"postgresql://postgres:{self._password}@{self.address}:{self._port}/postgres"
        return await asyncpg.connect(url, ssl=False, command_timeout=REQUEST_TIMEOUT_S)

    def sql(self, statement: str) -> list[Any]:
        """Return the first column. Repeat the statement until PostgreSQL accepts it."""

        async def fetch() -> list[Any]:
            async with asyncio.timeout(START_LIMIT_S):
                while True:
                    with suppress(*_ERRORS), ExitStack() as stack:
                        connection = await self.connect()
                        stack.callback(connection.terminate)
                        return [row[0] for row in await connection.fetch(statement)]
                    await asyncio.sleep(5 * PAUSE_S)

        return asyncio.run(fetch())


class Database:
    """A cluster of Patroni under load."""

    def __init__(self, agents: Sequence[AgentProcess], token: str) -> None:
        self._agents = agents
        self._token = token
        self.nodes: list[Node] = []
        self._numbers = count()
        self._is_over = threading.Event()
        #: By node and connection. A demotion ends every connection, so the node was a primary
        #: from the first commit of a list to the last.
        self._commits: dict[tuple[Node, int], list[Commit]] = defaultdict(list)

    @contextmanager
    def running(self) -> Iterator[Database]:
        with ExitStack() as stack:
            # Another user cannot reach the directory of the test.
            home = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
            for number, agent in enumerate(self._agents, 1):
                node = Node(Path(home), f"patroni{number}", agent, self._token)
                self.nodes.append(node)
                stack.enter_context(node.running())
                if number == 1:
                    node.sql("CREATE TABLE IF NOT EXISTS rows (id int)")
            pool = stack.enter_context(ThreadPoolExecutor(len(self.nodes)))
            for node in self.nodes:
                stack.callback(pool.submit(asyncio.run, self._write(node)).result)
            stack.callback(self._is_over.set)
            self.wait_until_served()
            yield self

    def primary(self) -> Node:
        """Wait for a new commit, and return its node."""
        now = time.monotonic()
        nodes: list[Node] = eventually(lambda: self._writable(now), "a committed row")
        return nodes[0]

    def wait_until_served(self) -> None:
        """Return when the catalog has each node as healthy, with its true role."""
        client = self._agents[0].client
        path = f"/v1/health/service/{_SCOPE}"

        def is_served() -> bool:
            primary = self.primary()
            found = client.get(path, {"passing": True}).json()
            roles = {e["Service"]["Address"]: "primary" in e["Service"]["Tags"] for e in found}
            return roles == {node.address: node is primary for node in self.nodes}

        eventually(is_served, "the roles of Patroni's nodes in the catalog")

    def switch_over(self) -> None:
        primary = self.primary()
        candidate = self.nodes[self.nodes.index(primary) - 1]
        # Patroni would also promote a replica that still waits for its slot, and lose rows.
        streaming = "SELECT pid FROM pg_stat_replication WHERE state = 'streaming'"
        eventually(lambda: len(self.primary().sql(streaming)) == len(self.nodes) - 1, "replication")
        command = [str(the_patroni().with_name("patronictl")), "-c", str(candidate.config_path)]
        command += ["switchover", "--force", f"--candidate={candidate.name}"]
        output = subprocess.check_output(command, text=True, stderr=subprocess.STDOUT)
        wait_until(lambda: self.primary() is candidate, output)
        self.wait_until_served()

    def failures(self) -> list[str]:
        """Return busy loops, times with two primaries, and committed rows that are lost."""
        terms = self._terms()
        found = [f"{node.name} was in a busy loop" for node in self.nodes if node.has_spun()]
        for (one, a), (other, b) in combinations(terms, 2):
            both_s = min(a[-1].sent, b[-1].sent) - max(a[0].acknowledged, b[0].acknowledged)
            if both_s > 0:
                found.append(f"two primaries for {both_s:.1f} s: {one.name} and {other.name}")
        committed = {each.row for _, commits in terms for each in commits}
        if lost := committed - set(self.primary().sql("SELECT id FROM rows")):
            found.append(f"{len(lost)} committed rows are lost")
        return found

    def summary(self, since: float) -> str:
        terms = self._terms()
        times = sorted(each.acknowledged for _, commits in terms for each in commits)
        pause_s = max(b - a for a, b in pairwise(times) if b > since)
        demotions = sum(commits[0].acknowledged > since for _, commits in terms[1:])
        return f"commits paused {pause_s:.1f} s, {demotions} demotions, {len(times)} rows"

    def _terms(self) -> list[tuple[Node, list[Commit]]]:
        return [(node, list(each)) for (node, _), each in self._commits.copy().items() if each]

    def _writable(self, since: float) -> list[Node]:
        return [node for node, commits in self._terms() if commits[-1].sent > since]

    async def _write(self, node: Node) -> None:
        while not self._is_over.wait(PAUSE_S):
            with suppress(*_ERRORS), ExitStack() as stack:
                connection = await node.connect()
                term = (node, next(self._numbers))
                stack.callback(connection.terminate)
                await connection.execute("SET log_min_messages = fatal")  # a replica's refusals
                while not self._is_over.wait(PAUSE_S):
                    row = next(self._numbers)
                    sent = time.monotonic()
                    with suppress(asyncpg.ReadOnlySQLTransactionError):
                        await connection.execute(f"INSERT INTO rows VALUES ({row})")
                        self._commits[term].append(Commit(row, sent, time.monotonic()))
