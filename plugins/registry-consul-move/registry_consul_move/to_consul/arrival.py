"""The end of a switch: whether the client agents reach Consul, and what is left to clean up."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from registry.cli.output import warn
from registry.client import Client
from registry.errors import RegistryError
from registry.membership.addresses import parse_address

from ..from_consul.clusters import (
    NO_CREDENTIALS,
    PROBE_TIMEOUT_S,
    TIMEOUT_S,
    guesses,
    members_of,
    polls,
    read,
    sample,
)
from ..from_consul.preflight import some
from ..terminal import say_outline
from .handover import PLAN_PATH, Advised, Plan, program_at

#: The maximum number of client agents that each poll probes through their HTTP API.
ASKED_MAX = 32

_REMEDY = (
    "Their logs say why. Open the RPC port of Consul's servers, and make sure that both sides "
    "trust each other's certificates."
)


class Arrivals:
    """Finds the client agents that have called Consul's servers, which keep no list of callers.

    If a client answers a consistent read, it has reached Consul, because our servers now refuse
    such reads. If its HTTP API is unreachable, a new network coordinate is the proof. Each client
    sends its coordinate every 15 to 30 s.
    """

    def __init__(self, consul: Client, plan: Plan) -> None:
        self._consul = consul
        self._plan = plan
        self._first_coordinates = self._coordinates()
        self.unseen = set(plan.clients)

    @property
    def has_none(self) -> bool:
        return bool(self.unseen) and len(self.unseen) == len(self._plan.clients)

    def await_all(self, wait_s: float) -> None:
        for _ in polls(wait_s, interval_s=1):
            self._look()
            if not self.unseen:
                return

    def error(self) -> Advised:
        return Advised(
            f"No client agent was seen to reach Consul's servers: {some(self.unseen)}. {_REMEDY} "
            "Then run this again; with -wait=0 if you know that they do, or are down."
        )

    def _look(self) -> None:
        with suppress(RegistryError):
            first = self._first_coordinates
            self.unseen -= {
                name for name, it in self._coordinates().items() if it != first.get(name)
            }
        with ThreadPoolExecutor(ASKED_MAX) as pool:
            list(pool.map(self._ask, sample(sorted(self.unseen), ASKED_MAX)))

    def _coordinates(self) -> dict[str, Any]:
        # 401: coordinates are turned off.
        answer = self._consul.get("/v1/coordinate/nodes", accept=(200, 401), timeout=TIMEOUT_S)
        return {it["Node"]: it["Coord"] for it in answer.json()} if answer.status == 200 else {}

    def _ask(self, name: str) -> None:
        plan = self._plan
        host, _ = parse_address(plan.clients[name])
        if any(server.host == host for server in plan.servers):
            return  # on a shared host, the request would reach the server
        for api in guesses(self._consul, host, f"client.{plan.datacenter}.consul"):
            if program_at(api, NO_CREDENTIALS) == "consul":
                with suppress(RegistryError):
                    api.get(
                        PLAN_PATH,
                        {"consistent": True, "keys": True},
                        headers=NO_CREDENTIALS,
                        accept=(200, 403, 404),
                        timeout=PROBE_TIMEOUT_S,
                    )
                    self.unseen.discard(name)
                return


def finish(consul: Client, arrivals: Arrivals, wait_s: float) -> bool:
    """Wait for the client agents to reach Consul, and delete the plan.

    Returns False if only some have reached it. Raises `CommandError` if none has.
    """
    say_outline("Waiting for the client agents")
    if wait_s:
        arrivals.await_all(wait_s)
    _fail_absent_nodes(consul, arrivals.unseen)
    if wait_s and arrivals.has_none:
        raise arrivals.error()
    consul.delete(PLAN_PATH, timeout=TIMEOUT_S)
    if is_partial := bool(wait_s and arrivals.unseen):
        warn(f"These client agents were not seen to call: {some(arrivals.unseen)}. {_REMEDY}")
    return not is_partial


def _fail_absent_nodes(consul: Client, unseen: set[str]) -> None:
    """Give a critical `serfHealth` check to the unseen clients that are not gossip members.

    The snapshot omits that check, so these nodes would otherwise look healthy.
    """
    absent = unseen - {member.name for member in members_of(consul)}
    check = {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "critical"}
    for node in read(consul, "/v1/catalog/nodes") if absent else ():
        if node["Node"] in absent:
            body = {"Node": node["Node"], "SkipNodeUpdate": True, "Check": check}
            consul.put("/v1/catalog/register", json_body=body, timeout=TIMEOUT_S)
