"""Stops writes to our servers before Consul replaces them, and stores the plan of the switch.

The servers go from the stage "none" through "frozen" to "handed-over" (`registry.state.freeze`).

**No write is lost.** Each server exports its state for Consul only in the stage "handed-over", in
which our servers answer at most stale reads.

**The command can be killed at any time.** It stores nothing on its own machine. The plan is a KV
key, which is exported to Consul with the other data.

**Two runs do not disturb each other.** Each run sets the stage "frozen" anew, and remembers the
index of that write. Every change of the stage is a check-and-set on this index, so only the latest
run can continue.
"""

import base64
import json
import tarfile
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import BinaryIO, NamedTuple

import msgspec

from registry.cli.command import CommandError
from registry.client import AgentUnreachable, ApiError, Client, Response, Settings
from registry.errors import RegistryError
from registry.values.consul_report import HANDOVER_KEY, ConsulReport

from ..from_consul.clusters import (
    NO_TOKEN,
    PROBE_TIMEOUT_S,
    SNAPSHOT_TIMEOUT_S,
    TIMEOUT_S,
    RaftPeer,
    read,
)
from ..terminal import say_now, say_outline
from .signatures import ForeignPlan, is_signed, signed

PLAN_PATH = f"/v1/kv/{HANDOVER_KEY}"
FREEZE_PATH = "/v1/operator/freeze"

THAWED = "The registry's servers take writes again, and nothing is lost."


class Advised(CommandError):
    """An error whose message already names the next step, so that `run` adds no advice."""


class Overtaken(Advised):
    def __init__(self) -> None:
        super().__init__(
            "Another `to-consul` command has taken over, or an answer was lost. If no other one "
            "is running, run this again: writes may be frozen."
        )


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The facts needed to resume an interrupted switch, even if our servers no longer answer."""

    datacenter: str
    servers: tuple[RaftPeer, ...]
    #: The URL and the TLS name of each server's HTTP API.
    apis: dict[str, tuple[str, str]] = {}
    #: The oldest version of Consul that is installed on any server.
    version: str
    #: The gossip address of each client agent that is alive.
    clients: dict[str, str] = {}


class StoredPlan(NamedTuple):
    plan: Plan
    value: bytes

    def verified(self, operator: Settings) -> Plan:
        """Return the plan if the operator has signed it. Otherwise raise `ForeignPlan`."""
        if not is_signed(self.value, self.plan, operator):
            raise ForeignPlan(HANDOVER_KEY)
        return self.plan


def plan_in(cluster: Client, *, stale: bool = False) -> StoredPlan | None:
    if not (entries := read(cluster, PLAN_PATH, stale=stale)):
        return None
    try:
        plan = msgspec.json.decode(value := base64.b64decode(entries[0]["Value"] or ""), type=Plan)
    except msgspec.MsgspecError as error:
        raise CommandError(
            f"The switch needs the key {HANDOVER_KEY}. Move its value away."
        ) from error
    return StoredPlan(plan, value)


def program_at(agent: Client, headers: Mapping[str, str] = NO_TOKEN) -> str:
    """Return which program answers at `agent`: "registry", "consul", or "" for neither.

    The probe needs no token and no leader.
    """
    try:
        agent.request("OPTIONS", FREEZE_PATH, headers=headers, timeout=PROBE_TIMEOUT_S)
    except AgentUnreachable:
        return ""
    except ApiError as error:
        return "consul" if error.status == 404 else ""
    return "registry"


def save_copy(ours: Client, version: str, file: BinaryIO) -> None:
    """Fill the file with a snapshot for Consul.

    The snapshot omits the check `serfHealth`. Consul's leader would remove each node that has this
    check and has not joined yet, with its sessions. It adds the check again at the join.
    """
    options = {"version": version, "omit-serf-health": True}
    file.writelines(ours.stream("/v1/snapshot/consul", options, timeout=SNAPSHOT_TIMEOUT_S))
    file.flush()


def report_in(copy: BinaryIO) -> ConsulReport:
    copy.seek(0)
    try:
        with tarfile.open(fileobj=copy) as archive:
            meta = archive.extractfile("meta.json")
            assert meta is not None
            return msgspec.convert(json.load(meta)["Report"], ConsulReport)
    except (tarfile.TarError, EOFError) as error:
        raise CommandError(f"The servers have sent an incomplete snapshot: {error}") from error


class Handover:
    """Reads and changes the stage of the servers' write freeze.

    A change raises `Overtaken` if another run of the command has changed the stage meanwhile.
    """

    def __init__(self, ours: Client) -> None:
        self.ours = ours
        self.stage, self.index = self._read(stale=True)
        self._paused_at: float | None = None
        if self.stage != "handed-over":  # after the hand-over, there may be no quorum to ask
            self.stage, self.index = self._read(consistent=True)

    def _read(self, **mode: bool) -> tuple[str, int]:
        found = self.ours.get(FREEZE_PATH, mode, timeout=TIMEOUT_S).json()
        return found["Stage"], found["ModifyIndex"]

    def set_stage(self, stage: str) -> None:
        change = {"stage": stage, "cas": self.index}
        self.stage, self.index = stage, self._put(FREEZE_PATH, change).json()["ModifyIndex"]

    def _put(self, path: str, parameters: dict[str, object], body: bytes = b"") -> Response:
        try:
            return self.ours.put(path, parameters, body=body, timeout=TIMEOUT_S)
        except ApiError:
            self.validate_claim()
            raise

    def validate_claim(self) -> None:
        if self._read(consistent=True)[1] != self.index:
            raise Overtaken

    def await_stage_at(self, server: Client) -> None:
        waiting = {"stale": True, "index": self.index - 1}
        server.get(FREEZE_PATH, waiting, timeout=TIMEOUT_S)

    def plan(self) -> Plan:
        """Read the plan that was stored before writes were frozen."""
        stored = plan_in(self.ours, stale=self.stage == "handed-over")
        if stored is None:
            raise Advised(
                "The servers are frozen, but not by `to-consul run`. "
                f"To end that freeze, send PUT {FREEZE_PATH}?stage=none."
            )
        # After the hand-over, skip the signature check: it passed earlier, and the key is frozen.
        return stored.plan if self.stage == "handed-over" else stored.verified(self.ours.settings)

    def hand_over(self, plan: Plan) -> None:
        """Store the plan, freeze writes, and enter the stage "handed-over".

        After an error between the last two steps, writes are allowed again.
        """
        say_outline("Freezing writes")
        if self.stage == "none":
            self._put(PLAN_PATH, {}, signed(plan, self.ours.settings))
            self._paused_at = time.monotonic()
        else:
            # Another run has frozen writes. Verify its plan here, because a failure in the `try`
            # block below would end its freeze.
            self.plan()
        self.set_stage("frozen")
        try:
            if msgspec.structs.replace(self.plan(), clients=plan.clients) != plan:
                raise CommandError(f"The key {HANDOVER_KEY} had another plan. Run this again.")
        except (CommandError, RegistryError, OSError, KeyboardInterrupt) as error:
            with suppress(RegistryError):
                self.thaw()
                raise CommandError(f"{str(error) or 'Interrupted.'}\n{THAWED}") from error
            raise
        say_outline("Handing over")
        self.set_stage("handed-over")

    def thaw(self) -> None:
        self.set_stage("none")
        self.ours.delete(PLAN_PATH, timeout=TIMEOUT_S)

    def report_pause(self) -> None:
        if self._paused_at is not None:
            say_now(f"    Writes were paused for {time.monotonic() - self._paused_at:.1f} s.")
