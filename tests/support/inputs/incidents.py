"""Generates an incident with a known cause in a fleet of 41 services, amid innocent changes.

Everything is written through the HTTP API. This module shares no rule with the code that finds
causes: it knows the cause because it has made it.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any

from registry.client import Client
from support.inputs import shop

KINDS = ("node", "zone", "release", "deployment", "key", "drain", "service")

ZONES = ("north", "south", "west")
NODES = {f"host-{number:02}": ZONES[number % 3] for number in range(30)}

#: Only these are victims. Each has two neighbours with a similar name.
VICTIMS = ("orders", "cart", "search", "billing", "users", "media")
SERVICES = (
    *shop.SERVICES,
    *(f"{each}-archive" for each in VICTIMS),
    *(f"old-{each}" for each in VICTIMS),
)

HOUR_S = 3600
_OPERATIONS_MAX = 64


@dataclass(frozen=True, slots=True)
class Incident:
    """`subject` is the name of the node, zone, key or service, or the number of the release.

    `victim` is a service that the incident harms. `bystander` lost one instance hours ago.
    `is_outage`: the victim has no healthy instance left.
    """

    kind: str
    subject: str
    victim: str
    bystander: str
    is_outage: bool


def stage(seed: int, client: Client, go_back: Callable[[int], None]) -> Incident:
    """Fill an empty agent. `go_back` sets its clock to so many seconds ago."""
    rng = random.Random(seed)
    kind, victim = KINDS[seed % len(KINDS)], rng.choice(VICTIMS)
    similar = [f"{victim}-archive", f"old-{victim}"]
    bystander, other = rng.sample([each for each in SERVICES if victim not in each], 2)
    sizes = {each: rng.randint(3, 11) for each in SERVICES} | {bystander: 12}
    fleet = _Fleet(client, {each: _spread(rng, size) for each, size in sizes.items()})
    own = fleet.nodes[victim]
    fleet.nodes[other] = own

    go_back(6 * HOUR_S)
    fleet.start([victim, *similar])
    go_back(4 * HOUR_S)
    elsewhere = next(each for each in fleet.nodes[bystander] if NODES[each] != NODES[own[0]])
    fleet.fail(bystander, [elsewhere], "disk is full")

    of_victim = [
        partial(fleet.write, f"config/{victim}/log-level"),
        partial(fleet.release, victim),
        partial(fleet.deploy, victim, own[-1:]),
    ]
    unrelated = [
        partial(fleet.write, "legacy/sms/log-level"),
        *(partial(fleet.write, f"config/{each}/pool") for each in similar),
        partial(fleet.release, rng.choice(similar)),
        partial(fleet.release, victim, "staging"),
        partial(fleet.deploy, other, own),
        partial(fleet.steer, "weights", rng.choice(similar), Weight=5),
        partial(fleet.steer, "weights", victim, ServiceID="another", Weight=5),
        partial(fleet.write, "config/application/pool"),  # no service here uses Spring
        *[partial(fleet.write, f"service/{victim}/heartbeat")] * 6,
    ]
    if kind in ("node", "zone"):  # no change of a service takes a machine down
        unrelated.append(rng.choice(of_victim))
    failure_s = rng.randint(120, 400)
    steps: list[tuple[int, Callable[[], object]]] = [
        *((rng.randint(2 * HOUR_S, 3 * HOUR_S), each) for each in of_victim),
        *((failure_s + rng.randint(1, 90), each) for each in unrelated),
        (failure_s + 100, partial(fleet.write, f"service/{victim}/heartbeat")),  # it is not new
        (failure_s - 30, partial(fleet.write, f"config/{bystander}/log-level")),
        (failure_s - 60, rng.choice(of_victim[:2])),
    ]

    subjects = {"node": own[0], "zone": NODES[own[0]]}
    failing = own[: rng.randint(len(own) // 2 + 1, len(own))]
    guilty = {
        "release": partial(fleet.release, victim),
        "deployment": partial(fleet.deploy, victim, failing),
        "key": partial(fleet.write, f"config/{victim}/pool"),
        "drain": partial(fleet.steer, "drains?force", victim),
    }
    if kind in guilty:
        delay_s = 0 if kind == "drain" else rng.randint(20, 80)
        steps.append((failure_s + delay_s, lambda: subjects.update({kind: guilty[kind]()})))
    if kind in ("node", "zone"):
        dead = [node for node, zone in NODES.items() if subjects[kind] in (node, zone)]
        # The check of an instance may notice it before that of its node.
        steps.append((failure_s, partial(fleet.fail, victim, own[:1])))
        steps += [(failure_s - rng.randint(1, 9), partial(fleet.kill, each)) for each in dead]
    elif kind != "drain":
        for node in failing:
            steps.append((failure_s - rng.randint(0, 9), partial(fleet.fail, victim, [node])))
        # What happens during the outage does not change its cause.
        reboot = [
            (failure_s - 20, partial(fleet.kill, failing[0])),
            (failure_s - 35, partial(fleet.revive, failing[0])),
        ]
        restart = [(failure_s - 90, partial(fleet.restart, victim, failing))]
        steps += rng.choice([[], reboot, restart, reboot + restart])

    for ago_s, step in sorted(steps, key=lambda each: -each[0]):
        go_back(ago_s)
        step()
    go_back(0)
    is_outage = kind == "drain" or (kind not in ("node", "zone") and failing == own)
    return Incident(kind, subjects.get(kind, victim), victim, bystander, is_outage)


def _spread(rng: random.Random, count: int) -> list[str]:
    """Choose nodes from all zones by turns."""
    zones = [[node for node in NODES if NODES[node] == zone] for zone in rng.sample(ZONES, 3)]
    rounds = zip(*(rng.sample(each, len(each)) for each in zones), strict=True)
    return [node for each in rounds for node in each][:count]


class _Fleet:
    """`nodes` has the nodes of each service. Each change returns its subject."""

    def __init__(self, client: Client, nodes: dict[str, list[str]]) -> None:
        self.nodes = nodes
        self._client = client
        self._version = 0
        self._served: dict[str, int] = {}
        self._files: dict[str, dict[str, str]] = {}

    def start(self, applications: Iterable[str]) -> None:
        machines = (
            {"Node": node, "Address": f"10.0.0.{at + 1}", "Meta": {"zone": zone}}
            for at, (node, zone) in enumerate(NODES.items())
        )
        self._set("Node", ({"Node": each} for each in machines))
        self._set("Check", (_check("", node, "passing") for node in NODES))
        instances = [(service, node) for service, nodes in self.nodes.items() for node in nodes]
        self._set("Service", (self._instance(*each) for each in instances))
        self._set("Check", (_check(*each, "passing") for each in instances))
        for app in applications:
            self.release(app)

    def write(self, key: str) -> str:
        self._version += 1
        self._client.kv_put(key, b"%d" % self._version)
        return key

    def release(self, app: str, profile: str = "prod") -> str:
        """Change a value of one profile. All instances run `prod`, and report the release."""
        self._version += 1
        files = self._files.setdefault(app, {f"{app}/default.yaml": "pool: 0"})
        files[f"{app}/{profile}.yaml"] = f"pool: {self._version}"
        body = {"Files": files, "Message": "Resize the pool", "Now": True}
        number = self._client.put("/v1/release/apply", json_body=body).json()["Number"]
        self._served[app] = number
        for node in self.nodes[app]:
            self._report(app, node)
        return str(number)

    def deploy(self, service: str, nodes: Iterable[str]) -> str:
        self._version += 1
        self._set("Service", (self._instance(service, node) for node in nodes))
        return service

    def steer(self, path: str, service: str, **fields: Any) -> str:
        self._client.put(f"/v1/{path}", json_body={"Service": service, **fields})
        return service

    def fail(self, service: str, nodes: Iterable[str], output: str = "connection refused") -> None:
        self._set("Check", (_check(service, node, "critical", output) for node in nodes))

    def kill(self, node: str) -> None:
        self.fail("", [node], "no route to host")

    def revive(self, node: str) -> None:
        self._set("Check", [_check("", node, "passing")])

    def restart(self, service: str, nodes: Iterable[str]) -> None:
        """The instances register again, report what they had, and still fail."""
        for node in nodes:
            names = {"Node": node, "ServiceID": service}
            self._client.put("/v1/catalog/deregister", json_body=names)
            self.deploy(service, [node])
            self._report(service, node)
            self.fail(service, [node])

    def _report(self, app: str, node: str) -> None:
        report = {"Instance": app, "Node": node, "Release": self._served[app], "Profiles": ["prod"]}
        self._client.put(f"/v1/appconfig/{app}/running", json_body=report)

    def _instance(self, service: str, node: str) -> dict[str, Any]:
        meta = {"version": f"1.{self._version}"}
        return {"Node": node, "Service": {"ID": service, "Service": service, "Meta": meta}}

    def _set(self, kind: str, objects: Iterable[dict[str, Any]]) -> None:
        operations = [{kind: {"Verb": "set", **each}} for each in objects]
        for at in range(0, len(operations), _OPERATIONS_MAX):
            self._client.put("/v1/txn", json_body=operations[at : at + _OPERATIONS_MAX])


def _check(service: str, node: str, status: str, output: str = "") -> dict[str, Any]:
    """Without a service, it is the check of the node."""
    names = {"CheckID": service or "ping", "Name": "HTTP health" if service else "Ping"}
    return {
        "Check": {"Node": node, "ServiceID": service, "Status": status, "Output": output} | names
    }
