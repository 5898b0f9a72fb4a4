"""Switches to fresh Consul servers that run beside ours.

Consul joins the pool before our servers stop. A client that calls ours gets "No cluster leader",
and repeats the call at its next server. So no stop falls into the pause.
"""

from __future__ import annotations

import io
import os
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import BinaryIO

from registry.cli.command import CommandError
from registry.cli.from_consul import comparison
from registry.cli.from_consul.clusters import (
    SNAPSHOT_TIMEOUT_S,
    TIMEOUT_S,
    facts_of,
    members_of,
    read,
    servers_in,
)
from registry.cli.from_consul.steps import OldServer
from registry.cli.from_consul.stopping import OldServers, polls
from registry.cli.from_consul.switch import SEEDS_MAX, join_error, patiently
from registry.cli.output import say_outline
from registry.cli.to_consul.arrival import Arrivals, finish
from registry.cli.to_consul.expectations import unexplained
from registry.cli.to_consul.handover import (
    Handover,
    Plan,
    plan_in,
    report_in,
    save_copy,
)
from registry.client import ApiError, Client, Settings, key_path
from registry.errors import RegistryError
from registry.membership.addresses import format_address
from registry.membership.agent_tags import is_consul_server, read_server
from registry.values.consul_report import HANDOVER_KEY
from registry.values.members import MemberStatus

#: How long our servers stay without a sign of any client. Their stale answers age meanwhile.
OVERLAP_S = 3.0

#: How long Consul may take to hear that our servers have left, and the clients after that.
LEAVE_S_MAX, SPREAD_S = 5.0, 1.0

#: The end of an archive that covers its hashes, without which Consul restores nothing.
_TAIL_BYTES = 8192


def consul_servers(consul: Client) -> tuple[OldServer, ...]:
    servers = servers_in(members_of(consul), of_consul=True)
    return tuple(sorted(servers, key=lambda server: server.name))


@dataclass(frozen=True, kw_only=True)
class Beside:
    consul: Client
    #: With the token that has signed the plan.
    ours: Settings
    old: OldServers
    #: Returns the plan, or raises `CommandError` if the switch must not begin.
    check: Callable[[Handover], Plan]
    ignores_differences: bool
    wait_s: float

    def run(self, handover: Handover | None) -> bool:
        """`handover` is None if our server has stopped. Returns whether all clients have called."""
        consul, plan = self.consul, None
        if handover is not None:
            if handover.stage != "handed-over":
                with handover.frozen(plan := self.check(handover)):
                    self._copy(handover, plan)
            plan = self._mark_final(handover)
        stored = patiently(lambda: plan_in(consul))
        if stored is None or not stored.is_final:
            former = [each for each in members_of(consul) if read_server(each.tags)]
            if stored or not former or self.old.running(servers_in(former, of_consul=False)):
                raise CommandError("No server of the registry answers at -http-addr.")
            return True  # an earlier run has finished
        plan = plan or stored.verified(self.ours)
        arrivals = Arrivals(consul, plan)
        self._join(plan)
        if handover is not None:
            handover.report_pause()
        self._await_first_call(arrivals)
        if handover is not None:
            self._withdraw_our_servers(handover.ours)
        self._remove_our_servers(plan)
        return finish(consul, arrivals, self.wait_s)

    def _copy(self, handover: Handover, plan: Plan) -> None:
        ours, consul = handover.ours, self.consul
        say_outline("Restoring a snapshot in Consul")
        has_acls = facts_of(ours)["DebugConfig"]["ACLsEnabled"]
        with tempfile.TemporaryFile() as file, ThreadPoolExecutor(1) as pool:
            save_copy(ours, plan.version, file)
            answers = pool.submit(comparison.source_answers, ours, has_acls=has_acls)
            with GuardedUpload(file, handover.validate_claim) as upload:
                consul.put("/v1/snapshot", body=upload, timeout=SNAPSHOT_TIMEOUT_S)
            say_outline("Comparing the answers")
            found = patiently(lambda: comparison.all_differences(answers.result(), consul))
            found = unexplained(found, lambda: report_in(file))
        comparison.report(found, is_ignored=self.ignores_differences)

    def _mark_final(self, handover: Handover) -> Plan:
        """With the mark, a run needs none of our servers, and no other switch overwrites Consul."""
        plan = handover.plan(consul_servers(self.consul))
        stored = patiently(lambda: plan_in(self.consul))
        if stored is None or stored.plan != plan:
            raise CommandError(
                "The registry's servers have handed over, but this Consul waits for no switch. If "
                "it has taken over already, stop them. Otherwise it has lost its copy."
            )
        if not stored.is_final:
            self.consul.kv_put(HANDOVER_KEY, stored.value, cas=stored.modify_index, flags=1)
        return plan

    def _join(self, plan: Plan) -> None:
        say_outline("Joining the pool of the client agents")
        seeds = comparison.sample(list(plan.clients.values()), SEEDS_MAX)
        if seeds and (error := join_error(self.consul, seeds)):
            raise CommandError(f"Consul cannot join: {error.strip()}\nOpen the gossip port.")
        # Gossip may miss the leader for 30 s, and a client has no `serfHealth` until it arrives.
        for each in members_of(self.consul):
            if is_consul_server(each.tags) and each.status is MemberStatus.ALIVE:
                join_error(self.consul, [format_address((each.address, each.port))])

    def _await_first_call(self, arrivals: Arrivals) -> None:
        """If clients are seen to fail, our servers stay, and go on answering DNS."""
        if self.wait_s:
            say_outline("Waiting for the first call of a client")
            arrivals.await_first(OVERLAP_S)
            if arrivals.has_none and arrivals.failing:
                arrivals.await_first(self.wait_s)
                if arrivals.has_none:
                    raise arrivals.error()

    def _withdraw_our_servers(self, ours: Client) -> None:
        """A client does not repeat a call to a stopped server that gossip still lists."""

        def listed() -> list[OldServer]:
            members = (it for it in members_of(self.consul) if it.status is not MemberStatus.FAILED)
            return servers_in(members, of_consul=False)

        if not (names := self.old.running(listed())):
            return
        say_outline("Taking the registry's servers out of the pool")
        with suppress(RegistryError):  # the stop command of an earlier run may be at work
            for name in names:
                ours.put(key_path("/v1/agent/force-leave", name), timeout=TIMEOUT_S)
            for _ in polls(LEAVE_S_MAX, interval_s=0.2):
                if names.isdisjoint(each.name for each in listed()):
                    break
            time.sleep(SPREAD_S)

    def _remove_our_servers(self, plan: Plan) -> None:
        consul, running = self.consul, self.old.running(plan.servers)
        say_outline("Stopping the registry's servers")
        self.old.stop([server for server in plan.servers if server.name in running])
        for server in servers_in(members_of(consul), of_consul=False):
            consul.put(key_path("/v1/agent/force-leave", server.name), timeout=TIMEOUT_S)
        # Consul has added them to Raft, without a vote.
        addresses = {format_address(server.address) for server in plan.servers}
        for peer in read(consul, "/v1/operator/raft/configuration")["Servers"]:
            if peer["Address"] in addresses:
                with suppress(ApiError):  # its leader may have been faster
                    consul.delete("/v1/operator/raft/peer", {"id": peer["ID"]}, timeout=TIMEOUT_S)
        # The restore has removed Consul's own service, and its leader may take a minute to see it.
        listed = {each["Node"] for each in read(consul, "/v1/catalog/service/consul")}
        for server in (each for each in plan.consuls if each.name not in listed):
            node = {"Node": server.name, "Address": server.host, "SkipNodeUpdate": True}
            body = node | {"Service": {"Service": "consul", "Port": server.port}}
            consul.put("/v1/catalog/register", json_body=body, timeout=TIMEOUT_S)
        for server in plan.servers:
            consul.put("/v1/catalog/deregister", json_body={"Node": server.name}, timeout=TIMEOUT_S)
        self.old.await_commands()


class GuardedUpload(io.FileIO):
    """A file whose end is read only if `validate` passes just before.

    Consul's restore has no check-and-set. A slow run must not overwrite what Consul has taken since
    a faster run has handed over.
    """

    def __init__(self, file: BinaryIO, validate: Callable[[], None]) -> None:
        super().__init__(file.fileno(), closefd=False)
        self._tail, self._validate = self.seek(0, os.SEEK_END) - _TAIL_BYTES, validate
        self.seek(0)

    def read(self, size: int | None = -1, /) -> bytes:
        data = super().read(size)
        if data and self.tell() > self._tail:
            self._validate()
        return data
