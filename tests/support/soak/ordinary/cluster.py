"""Three servers and two client agents from `registry init`, and the programs on their hosts."""

import json
import os
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import dns.exception
import dns.message
import dns.query
import dns.rcode

from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.testing.agent_cluster import loopback_address
from support.soak.ordinary.causes import Causes

SERVERS = ("server-1", "server-2", "server-3")
CLIENTS = ("client-1", "client-2")
HOSTS = (*SERVERS, *CLIENTS)

#: A user waits this long for anything that the manual promises, also during an event.
PATIENCE_S = 180

_TEAM_RULES = """
service_prefix "" { policy = "write" }
key_prefix ""     { policy = "write", secrets = "read" }
session_prefix "" { policy = "write" }
node_prefix ""    { policy = "read" }
agent_prefix ""   { policy = "read" }
"""


class Cluster:
    """`program` is the command `registry`. Each host has a working directory below `root`."""

    def __init__(self, root: Path, program: Path) -> None:
        self.root = root
        self.program = program
        self.causes = Causes()
        #: What the jobs and events have done, for the report.
        self.counts: Counter[str] = Counter()
        self.addresses = {host: loopback_address() for host in HOSTS}
        #: The further flags of each agent.
        self.flags: dict[str, list[str]] = {host: [] for host in HOSTS}
        self.agents: dict[str, subprocess.Popen[bytes]] = {}
        self._programs: list[subprocess.Popen[bytes]] = []
        self._files = root / "registry-cluster"
        #: The token of the jobs. Until `create_tokens`, it is empty.
        self.token = self._admin_token = ""
        for host in HOSTS:
            (root / host).mkdir()
        self.run("init", *(f"-{host[:6]}={host}={self.addresses[host]}" for host in HOSTS))
        self._admin_token = (self._files / "admin/management.token").read_text().strip()

    def create_tokens(self) -> None:
        self.run("init", "-create-tokens", f"-wait={PATIENCE_S}s")
        api = self.api(SERVERS[0], as_admin=True)
        api.put("/v1/acl/policy", json_body={"Name": "team", "Rules": _TEAM_RULES})
        token = api.put("/v1/acl/token", json_body={"Policies": [{"Name": "team"}]})
        self.token = token.json()["SecretID"]

    def config_dir(self, host: str) -> Path:
        return self._files / "hosts" / host

    def data_dir(self, host: str) -> Path:
        return self._files / "data" / host

    def write_config(self, host: str, name: str, content: object) -> None:
        """Replace a file of the agent in one step. A text is written as it is."""
        draft = self.root / host / f"{name}.new"
        draft.write_text(content if isinstance(content, str) else json.dumps(content))
        draft.replace(self.config_dir(host) / name)

    def start(self, host: str) -> None:
        flags = (f"-config-dir={self.config_dir(host)}", *self.flags[host])
        self.agents[host] = self._spawn(host, "agent", ["agent", *flags], {})

    def stop(self, host: str, number: signal.Signals) -> None:
        self.agents[host].send_signal(number)
        status = self.agents[host].wait(PATIENCE_S)
        assert status == (-number if number == signal.SIGKILL else 0), f"{host} exited: {status}"

    def keep_running(self, host: str, name: str, *words: str) -> None:
        """Start `registry WORDS` on a host, until `close`. Its output goes to `NAME.log`."""
        self._programs.append(self._spawn(host, name, words, self._variables(host, self.token)))

    def _spawn(
        self, host: str, name: str, words: Sequence[str], variables: dict[str, str]
    ) -> subprocess.Popen[bytes]:
        with (self.root / host / f"{name}.log").open("ab") as log:
            return subprocess.Popen(
                [self.program, *words],
                cwd=self.root / host,
                env=os.environ | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def assert_running(self) -> None:
        ended = [each for each in (*self.agents.values(), *self._programs) if not _runs(each)]
        assert not ended, ended

    def close(self) -> None:
        for process in (*self._programs, *self.agents.values()):
            process.terminate()  # not SIGKILL, because they must end their own children
            with suppress(subprocess.TimeoutExpired):
                process.wait(30)
            process.kill()
            process.wait()

    def _variables(self, host: str, token: str) -> dict[str, str]:
        return {"REGISTRY_HTTP_ADDR": f"{self.addresses[host]}:8500", "REGISTRY_HTTP_TOKEN": token}

    def attempt(self, *words: str, at: str = SERVERS[0]) -> subprocess.CompletedProcess[str]:
        """Run `registry WORDS` as the operator. `stdout` has its errors too."""
        return subprocess.run(
            [self.program, *words],
            cwd=self.root,
            env=os.environ | self._variables(at, self._admin_token),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=5 * PATIENCE_S,
            check=False,
        )

    def run(self, *words: str, at: str = SERVERS[0]) -> None:
        """Run a command that must succeed."""
        done = self.attempt(*words, at=at)
        assert done.returncode == 0, f"registry {' '.join(words)}: {done.stdout}"

    def repeat(self, *words: str) -> None:
        """Repeat a command until it succeeds."""
        wait(lambda: self.run(*words), pause_s=3)

    def api(self, host: str, *, as_admin: bool = False) -> Client:
        token = self._admin_token if as_admin else self.token
        return Client(Settings(f"{self.addresses[host]}:8500", token))

    def read(self, host: str, path: str, **parameters: object) -> Any:
        return self.api(host).get(path, parameters).json()

    def resolve(self, host: str, service: str) -> set[str]:
        """Return the hosts that an agent's DNS has for a service. Raises OSError if it fails."""
        question = dns.message.make_query(f"{service}.service.consul", "A")
        try:
            reply = dns.query.udp(question, self.addresses[host], timeout=10, port=8600)
        except dns.exception.Timeout:
            raise TimeoutError(f"no DNS answer from {host}") from None
        if reply.rcode() not in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
            raise OSError(f"{dns.rcode.to_text(reply.rcode())} from {host}")
        found = {str(record) for rows in reply.answer for record in rows}
        return {name for name, address in self.addresses.items() if address in found}


def _runs(process: subprocess.Popen[bytes]) -> bool:
    return process.poll() is None


#: What a request to an agent or to a program raises.
REQUEST_ERRORS = (AgentUnreachable, ApiError, OSError)


def wait(check: Callable[[], object], *, pause_s: float = 0.5) -> None:
    """Repeat a check until it raises nothing. After `PATIENCE_S`, its last error is raised."""
    deadline_s = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline_s:
        with suppress(AssertionError, *REQUEST_ERRORS):
            check()
            return
        time.sleep(pause_s)
    check()
