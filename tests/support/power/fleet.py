"""A cluster of `registry init`, with TLS and access control, on four virtual machines."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.testing.process import wait_until
from support.power.images import Images, copy_from_disk, make_disk
from support.power.machines import Machine

#: Four emulated machines on two busy cores need minutes to start.
WAIT_S = 900
REQUEST_S = 60

#: The client agent's certificate is valid for 72 hours from now, so the wrong clock is ahead.
CLOCK_ERROR = timedelta(hours=6)

#: A follower that misses this many writes needs a snapshot.
SNAPSHOT_WRITES = 100

_SERVER_SETTINGS = {
    "raft_snapshot_threshold": SNAPSHOT_WRITES // 2,
    "raft_trailing_logs": SNAPSHOT_WRITES // 4,
    "raft_snapshot_interval": "5s",
}
_CLIENT_SETTINGS = {"client_addr": "0.0.0.0"}


def registry(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run a command on the host. `stdout` has its errors too."""
    command: list[str | Path] = [sys.executable, "-m", "registry", *arguments]
    return subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )


class Fleet:
    """Three servers, of which the second has a wrong clock, and a client agent. All are off."""

    def __init__(self, directory: Path, images: Images) -> None:
        #: The build that a machine runs from its next start.
        self.build = "present"
        names = ("server-1", "server-2", "server-3", "client")
        self.machines = [
            Machine(name, number, images, directory) for number, name in enumerate(names, 1)
        ]
        *self.servers, self.client_agent = self.machines
        self.servers[1].clock_error = CLOCK_ERROR
        self._directory = directory
        self._files = directory / "registry-cluster"
        hosts = [f"-{each.name[:6]}={each.name}={each.address}" for each in self.machines]
        self._init(*hosts)
        for machine in self.machines:
            config = directory / machine.name / "config"
            shutil.copytree(self._files / "hosts" / machine.name, config)
            settings = _SERVER_SETTINGS if machine in self.servers else _CLIENT_SETTINGS
            (config / "power.json").write_text(json.dumps(settings))
            make_disk(machine.disk, config.parent)

    def _init(self, *arguments: str) -> None:
        done = registry("init", f"-dir={self._files}", *arguments)
        assert done.returncode == 0, done.stdout

    def api(self, machine: Machine, *, as_admin: bool = True) -> Client:
        admin = self._files / "admin"
        is_server = machine in self.servers
        address = f"https://{machine.address}:8501" if is_server else f"{machine.address}:8500"
        settings = Settings(
            address=address,
            token_file=str(admin / "management.token") if as_admin else "",
            ca_file=str(admin / "consul-agent-ca.pem"),
            client_cert=str(admin / "cli.pem"),
            client_key=str(admin / "cli-key.pem"),
        )
        return Client(settings)

    def wait(self, condition: Callable[[], bool], what: str) -> None:
        """Wait until the condition holds. Fails at once if an agent has ended."""
        errors = [""]

        def holds() -> bool:
            for machine in self.machines:
                machine.assert_running()
            try:
                return condition()
            except (AgentUnreachable, ApiError) as error:
                errors[0] = str(error)
                return False

        wait_until(holds, lambda: f"{what} {errors[0]}; see {self._directory}", seconds=WAIT_S)

    def power_on(self) -> None:
        """Power on the machines that are off. Does not wait."""
        for machine in self.machines:
            if not machine.is_on:
                machine.power_on(self.build)

    def create_tokens(self) -> None:
        """Finish the first start of the cluster, as `registry init` tells its user to."""
        self.leader()
        self._init("-create-tokens", f"-wait={WAIT_S}s")

    def leader(self) -> Machine:
        """Wait for a leader, and return it."""
        by_address = {f"{each.address}:8300": each for each in self.servers if each.is_on}
        api = self.api(next(iter(by_address.values())))
        named = [""]

        def has_leader() -> bool:
            named[0] = api.get("/v1/status/leader", timeout=REQUEST_S).json()
            return named[0] in by_address

        self.wait(has_leader, "a leader")
        return by_address[named[0]]

    def wait_until_whole(self) -> None:
        """Wait until each agent reaches the leader and sees all members, and all servers vote."""

        def is_whole() -> bool:
            for machine in self.machines:
                api = self.api(machine)
                members = api.get("/v1/agent/members", timeout=REQUEST_S).json()
                if [each["Status"] for each in members] != [1] * len(self.machines):
                    return False
                raft = api.get("/v1/operator/raft/configuration", timeout=REQUEST_S).json()
                if [each["Voter"] for each in raft["Servers"]] != [True] * len(self.servers):
                    return False
            return True

        self.wait(lambda: all("agent running!" in each.log() for each in self.machines), "starts")
        self.wait(is_whole, "a whole cluster")

    def assert_equal_states(self) -> None:
        """Let the servers compare the digests of their states."""
        api = self.api(self.client_agent)
        reports: list[Any] = [{"Running": None}]

        def has_compared_all() -> bool:
            running = reports[-1]["Running"] or {}
            asked = api.put("/v1/operator/compare", {"id": running.get("ID")}, timeout=REQUEST_S)
            reports.append(report := asked.json())
            statuses = {each["Status"] for each in report["Servers"]}
            return not report["Running"] and "not-compared" not in statuses

        self.wait(has_compared_all, "a comparison of all servers")
        assert [each["Status"] for each in reports[-1]["Servers"]] == ["equal"] * 3, reports[-1]

    def remembers_protections(self, machine: Machine) -> bool:
        """Whether the agent of a machine that is off would refuse files without ACLs and TLS."""
        copy = self._directory / "copy"
        copy_from_disk(machine.disk, "/registry", copy)
        (copy / "bare.json").write_text(json.dumps({"data_dir": str(copy / "registry")}))
        said = registry("validate", copy / "bare.json").stdout
        shutil.rmtree(copy)
        return bool(re.search("acl.enabled, .*verify_outgoing.*has run with this protection", said))
