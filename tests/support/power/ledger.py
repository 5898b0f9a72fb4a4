"""Writes to a fleet, records what the agents have acknowledged, and looks for it after a cut.

A write without an answer may or may not have happened, so the ledger accepts both.
"""

import base64
import itertools
import os
import re
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from registry.client import AgentUnreachable, ApiError
from support.power.fleet import REQUEST_S, Fleet
from support.power.machines import Machine

#: Each agent gets these many tokens in turn as its default token, so a stale one is noticed.
_TOKENS = 5

#: Keeps the writers from using up the emulated processors.
_PAUSE_S = 0.1


class Ledger:
    """What a fleet must have. Create it when the fleet is whole."""

    def __init__(self, fleet: Fleet) -> None:
        #: Each key has its own name as its value.
        self.keys: set[str] = set()
        #: The acknowledged writes so far, by kind.
        self.counts: Counter[str] = Counter()
        self._fleet = fleet
        self._numbers = itertools.count()
        self._lock = threading.Lock()
        self._gossip_keys: set[str] = set()
        self._services: dict[Machine, set[str]] = {each: set() for each in fleet.machines}
        #: The acknowledged default token of each agent, and those that were sent after it.
        self._default_tokens: dict[Machine, set[str]] = {}
        tokens = [self._put(fleet.servers[0], "/v1/acl/token", {}) for _ in range(_TOKENS)]
        secrets = [each["SecretID"] for each in tokens]
        self._next_token = {each: itertools.cycle(secrets) for each in fleet.machines}
        for machine in fleet.machines:
            self._set_default_token(machine)

    def _put(self, machine: Machine, path: str, body: object) -> Any:
        return self._fleet.api(machine).put(path, json_body=body, timeout=REQUEST_S).json()

    def _count(self, kind: str) -> None:
        with self._lock:
            self.counts[kind] += 1

    def write_key(self, machine: Machine) -> None:
        key = f"load/{next(self._numbers)}"
        self._fleet.api(machine).put(f"/v1/kv/{key}", body=key.encode(), timeout=REQUEST_S)
        self.keys.add(key)
        self._count("keys")

    def store_key(self, machine: Machine) -> None:
        """Write new keys through an agent until it acknowledges one."""

        def is_written() -> bool:
            self.write_key(machine)
            return True

        self._fleet.wait(is_written, "a write")

    def write_last_key(self) -> None:
        """Return at the answer to a write. Call it just before a cut, because the kernel saves
        older keys by itself, which would hide a missing sync."""
        self.store_key(self._fleet.client_agent)

    def _register_service(self, machine: Machine) -> None:
        name = f"web-{next(self._numbers)}"
        self._put(machine, "/v1/agent/service/register", {"ID": name, "Name": "web", "Port": 80})
        self._services[machine].add(name)
        self._count("services")

    def _set_default_token(self, machine: Machine) -> None:
        secret = next(self._next_token[machine])
        self._default_tokens.setdefault(machine, set()).add(secret)
        self._put(machine, "/v1/agent/token/default", {"Token": secret})
        self._default_tokens[machine] = {secret}
        self._count("tokens")

    def install_gossip_key(self) -> None:
        """Return when all agents have acknowledged a new gossip key."""
        key = base64.b64encode(os.urandom(32)).decode()
        api = self._fleet.api(self._fleet.servers[0])

        def is_installed() -> bool:
            api.request("POST", "/v1/operator/keyring", json_body={"Key": key}, timeout=REQUEST_S)
            return True

        self._fleet.wait(is_installed, "a gossip key on all agents")
        self._gossip_keys.add(key)
        self._count("gossip keys")

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Keep writing through all agents. Enters when each has acknowledged each kind of write."""
        stop = threading.Event()
        ready: set[Machine] = set()

        def write(machine: Machine) -> None:
            writes = (*[self.write_key] * 4, self._register_service, self._set_default_token)
            while machine.is_on and not stop.wait(_PAUSE_S):
                try:
                    for each in writes:
                        each(machine)
                except AgentUnreachable, ApiError:
                    continue
                ready.add(machine)

        machines = self._fleet.machines
        with ThreadPoolExecutor(len(machines)) as threads:
            writers = [threads.submit(write, each) for each in machines]
            try:
                self._fleet.wait(lambda: len(ready) == len(machines), "writes through each agent")
                yield
            finally:
                stop.set()
        for writer in writers:
            writer.result()

    def stored_keys(self) -> set[str]:
        """Return the keys that the cluster has with their right values."""
        rows = self._read(self._fleet.client_agent, "/v1/kv/load/?recurse&consistent") or []
        return {row["Key"] for row in rows if base64.b64decode(row["Value"]) == row["Key"].encode()}

    def losses(self) -> dict[str, object]:
        """Return what was acknowledged and is gone, by its description. The fleet must be whole."""
        found: dict[str, object] = {"keys": self.keys - self.stored_keys()}
        for machine in self._fleet.machines:
            services = self._read(machine, "/v1/agent/services")
            found[f"services of {machine.name}"] = self._services[machine] - set(services)
            token = self._read(machine, "/v1/acl/token/self", as_admin=False)["SecretID"]
            found[f"token of {machine.name}"] = token not in self._default_tokens[machine]
        for pool in self._read(self._fleet.servers[0], "/v1/operator/keyring"):
            on_all = {key for key, count in pool["Keys"].items() if count == pool["NumNodes"]}
            found[f"gossip keys, WAN={pool['WAN']}"] = self._gossip_keys - on_all
        for machine in self._fleet.machines:
            ids = _lasting_ids(machine, is_server=machine in self._fleet.servers)
            found[f"identity of {machine.name}"] = ids if len(ids) != 1 else None
        return {what: lost for what, lost in found.items() if lost}

    def _read(self, machine: Machine, path: str, *, as_admin: bool = True) -> Any:
        """Return the first answer. On these slow machines, an election can interrupt a read."""
        api = self._fleet.api(machine, as_admin=as_admin)
        path, _, flags = path.partition("?")
        parameters = dict.fromkeys(flags.split("&") if flags else (), True)
        answers = []

        def answers_now() -> bool:
            answers.append(api.get(path, parameters, accept=(200, 404), timeout=REQUEST_S))
            return True

        self._fleet.wait(answers_now, f"{path} from {machine.name}")
        return answers[0].json()


def _lasting_ids(machine: Machine, *, is_server: bool) -> set[str]:
    """Return the node ids that the machine's agent has printed, from the first that must last.

    A client agent stores its id before it prints it. A blank server stores it a moment later, but
    before any other agent can learn it, so a cut in between harmlessly gives it another id.
    """
    starts = machine.console.read_text(errors="replace").split("Node ID: '")[1:]
    if is_server:
        starts = list(itertools.dropwhile(lambda log: "gossip is up" not in log, starts))
    return {found[1] for log in starts if (found := re.match("(.{36})'", log))}
