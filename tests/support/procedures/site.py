"""A cluster from `registry init`, the operator's shell, and what the cluster must contain."""

import io
import itertools
import json
import os
import random
import re
import shlex
import shutil
import time
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

from registry.cli.init.cluster import Host
from registry.cli.main import main
from registry.client import Client, Settings
from registry.errors import RegistryError
from support.access.issuer import Issuer
from support.procedures.machines import Machines

#: The operator waits this long for anything that the manual promises.
PATIENCE_S = 200

#: After this time of waiting, the operator corrects a mistake.
_SUSPICION_S = 20


class Violation(AssertionError):
    """Its arguments are the rule and the details."""


class Mistake(NamedTuple):
    """A lasting fault. One line of `registry status` must have all patterns of `cause`."""

    cause: tuple[str, ...]
    remedy: Callable[[], object]


class Site:
    def __init__(self, machines: Machines, root: Path, rng: random.Random) -> None:
        self.machines = machines
        self.root = root
        self.rng = rng
        self.directory = root / "cluster"
        self.backups = root / "backups"
        self.admin = self.directory / "admin"
        self.hosts: list[Host] = []
        self.stopped: set[Host] = set()
        self.engine = "raft"
        self.issuer = Issuer()
        self.mistake: Mistake | None = None
        #: The numbers of the values that the cluster must have, and its newest backup.
        self.written = self.backed_up = frozenset[int]()
        #: The same for each snapshot that the operator has put aside.
        self.snapshots: dict[Path, frozenset[int]] = {}
        self.next_number = itertools.count(1).__next__

    @property
    def servers(self) -> list[Host]:
        return [each for each in self.hosts if each.is_server]

    @property
    def running(self) -> list[Host]:
        return [each for each in self.hosts if each not in self.stopped]

    @property
    def token(self) -> str:
        return (self.admin / "management.token").read_text().strip()

    def any_server(self) -> Host:
        return self.rng.choice([each for each in self.running if each.is_server])

    def new_host(self, *, is_server: bool) -> Host:
        name = f"{'server' if is_server else 'web'}-{self.next_number()}"
        return Host(name, self.machines.new_address(), is_server)

    def files(self, host: Host) -> Path:
        return self.directory / "hosts" / host.name

    def tokens(self, host: Host) -> Any:
        return json.loads((self.files(host) / "agent.json").read_text())["acl"]["tokens"]

    def newest_backup(self) -> Path | None:
        return max(self.backups.glob("*.snap"), default=None)

    def client(self, host: Host, token: str | None = None) -> Client:
        return Client(Settings(f"{host.address}:8500", self.token if token is None else token))

    # -- agents ------------------------------------------------------------------------------

    def start(self, *hosts: Host) -> None:
        for host in hosts:
            self.machines.start(host, [f"-config-dir={self.files(host)}"])
            self.stopped.discard(host)

    def stop(self, *hosts: Host, kills: bool = False) -> None:
        for host in hosts:
            self.machines.stop(host, kills=kills)
            self.stopped.add(host)

    def destroy(self, *hosts: Host) -> None:
        self.stop(*hosts, kills=True)
        for host in hosts:
            shutil.rmtree(self.directory / "data" / host.name)

    def spare(self, host: Host) -> Host:
        """Return the host when the cluster can do without it."""
        if host.is_server:
            self.repeat(f"operator ok-to-stop {host.name}")
        return host

    def restart(self, host: Host) -> None:
        self.stop(host)
        self.start(host)
        self.wait_until_ready(host)

    def wait_until_ready(self, host: Host) -> None:
        self.wait(f"{host.name} is ready", lambda: self.client(host).get("/v1/status/ready"))

    def peers(self) -> Any:
        answer = self.client(self.any_server()).get("/v1/operator/raft/configuration")
        return answer.json()["Servers"]

    def wait_for_voters(self) -> None:
        wanted = sorted((each.name, True) for each in self.servers)
        self.wait(
            f"the peers and their votes are {wanted}",
            lambda: sorted((each["Node"], each["Voter"]) for each in self.peers()) == wanted,
        )

    # -- commands ----------------------------------------------------------------------------

    def attempt(self, line: str, at: Host | None = None) -> tuple[int, str]:
        """Run `registry LINE` after `. admin/env.sh`. Returns its status and all its output."""
        words = shlex.split(line)
        variables = {}
        if words[0] in ("init", "rotate"):
            words.append(f"-dir={self.directory}")
        else:
            variables = self.variables(at or self.any_server())
        output = io.TextIOWrapper(written := io.BytesIO(), "utf-8", write_through=True)
        with patch.dict(os.environ, variables), redirect_stdout(output), redirect_stderr(output):
            status = main(words)
        text = written.getvalue().decode()
        self.machines.note("commands", f"registry {line}: {status}\n{text}".rstrip())
        return status, text

    def variables(self, host: Host) -> dict[str, str]:
        exported = re.findall(r"export (\w+)=(.*)", (self.admin / "env.sh").read_text())
        url = f"https://{host.address}:8501" if host in self.servers else f"{host.address}:8500"
        variables = {name: shlex.split(value)[0] for name, value in exported}
        return variables | {"REGISTRY_HTTP_ADDR": url, "REGISTRY_HTTP_TOKEN": self.token}

    def run(self, line: str, at: Host | None = None) -> None:
        """Run a command that must succeed: at once, or after the remedy of a mistake."""
        status, text = self.attempt(line, at)
        if status and not self.mistake:
            raise Violation("failed procedure", f"registry {line}: {text}")
        if status:
            self.machines.note("refused after a mistake")
            self.mend()
            self.repeat(line, at)

    def repeat(self, line: str, at: Host | None = None) -> None:
        def succeeds() -> bool:
            status, text = self.attempt(line, at)
            if status:
                raise RegistryError(text)
            return True

        self.wait(f"`registry {line}` succeeds", succeeds)

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        began_s = time.monotonic()
        reason = ""
        while (waited_s := time.monotonic() - began_s) < PATIENCE_S:
            try:
                if condition():
                    return
            except RegistryError as error:
                reason = str(error)
            if waited_s > _SUSPICION_S:
                self.mend()
            time.sleep(1 + waited_s / 4)
        raise Violation("failed procedure", f"waited in vain until {what}. {reason}")

    def mend(self) -> None:
        mistake, self.mistake = self.mistake, None
        if mistake:
            self.machines.note("remedies", mistake.cause)
            mistake.remedy()
