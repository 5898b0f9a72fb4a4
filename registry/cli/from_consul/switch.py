"""Performs the steps of `from-consul run`. `steps.py` decides which, and says why that is safe."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import BinaryIO, TypeVar

import msgspec

from registry.cli.command import CommandError
from registry.cli.from_consul import comparison
from registry.cli.from_consul.callers import FREE_WAY_BACK, WAIT_S, Calls, await_calls
from registry.cli.from_consul.clusters import (
    PLAN_PATH,
    TIMEOUT_S,
    AnotherRun,
    Source,
    Target,
    as_answered,
    facts_of,
    gossip_keys_of,
    members_of,
    servers_in,
)
from registry.cli.from_consul.steps import (
    Action,
    Leader,
    Observation,
    OldServer,
    Plan,
    Step,
    merged,
    next_step,
    split_text,
    with_names,
)
from registry.cli.from_consul.stopping import HOW_TO_STOP, OldServers, polls
from registry.cli.from_consul.witnesses import confirm_event_time
from registry.cli.output import say_now, say_outline
from registry.client import ApiError, Client, key_path
from registry.errors import RegistryError
from registry.membership.addresses import format_address
from registry.membership.agent_tags import (
    is_client,
    is_consul,
    is_consul_server,
    is_server,
    read_server,
)
from registry.values.members import MemberStatus

#: How long a state may last that should pass by itself. Consul's elections take up to 10 s, and
#: gossip needs as long to find a stopped member.
PATIENCE_S = 45.0

#: A longer wait is explained. Writes may be paused meanwhile.
SILENCE_S = 2.0

#: How many client agents the plan lists.
SEEDS_MAX = 8


T = TypeVar("T")

WAY_BACK = (
    "The new servers have not joined, and nothing is lost.\n"
    "To go back, start Consul on each old server that was stopped. To continue, run this again."
)


class Switch:
    """One run of the switch."""

    def __init__(
        self,
        source: Source,
        target: Target,
        old: OldServers,
        *,
        validate: Callable[[], None],
        ignores_differences: bool,
        trusts_copy: bool,
        snapshot: BinaryIO,
        wait_s: float = WAIT_S,
    ) -> None:
        """`validate` raises `CommandError` if the switch must not begin. `snapshot` is scratch."""
        self._source, self._target, self._validate = source, target, validate
        self._old, self._ignores_differences = old, ignores_differences
        self._snapshot, self._trusts_copy, self._wait_s = snapshot, trusts_copy, wait_s
        #: The plan with which this run has seen the frozen leader stop.
        self._witnessed: Plan | None = None
        self._paused_at: float | None = None
        #: Whether an error leaves stopped Consul servers, and a target that no client has used.
        self.has_way_back = False

    def run(self) -> bool:
        """Take all steps, and return whether all clients have called the new servers.

        Raises `CommandError`, also if none has, and `RegistryError`.
        """
        if self._target.plan()[0] is None and not any(
            is_consul(member.tags) for member in members_of(self._target)
        ):
            self._validate()  # it explains better than the steps why a first run cannot begin
        while True:
            seen, step = self._await_step()
            if step.action in (Action.ANNOUNCE, Action.STOP_SPARE, Action.PAUSE):
                self._old.validate_not_back(seen.running)  # now, while Consul takes writes
            match step.action:
                case Action.ANNOUNCE:
                    self._announce(seen)
                case Action.STOP_SPARE:
                    self._stop(
                        "Stopping the servers that Consul's quorum does not need:", step.servers
                    )
                    self._old.await_commands()  # writes go on, so this costs nothing
                case Action.PAUSE if self._await_gossip(seen):
                    pass  # the observation is old by now
                case Action.PAUSE | Action.STOP_FOLLOWERS:
                    self._paused_at = self._paused_at or time.monotonic()
                    self._stop("Pausing writes: stopping", step.servers)
                case Action.COPY:
                    self._copy(seen)
                case Action.DISCARD:
                    self._discard(seen)
                case Action.STOP_LEADER:
                    self._stop_leader(seen, step.servers)
                case Action.JOIN:
                    assert seen.plan is not None
                    if self._join(seen.plan):
                        return self._finish(seen.plan)
                case Action.FINISH:
                    return self._finish(seen.plan)
                case _:
                    raise CommandError(step.reason)

    def _await_step(self) -> tuple[Observation, Step]:
        reason, began, said = "", time.monotonic(), set[str]()
        for _ in polls(PATIENCE_S):
            seen = patiently(self._observe)
            step = next_step(seen)
            if step.action is not Action.WAIT:
                return seen, step
            reason = step.reason
            if reason not in said and time.monotonic() - began >= SILENCE_S:
                said.add(reason)
                say_now(f"    Waiting: {reason}")
        raise CommandError(reason)

    def _observe(self) -> Observation:
        known = self._target.plan()[0]
        is_over = known is not None and known.copied_index and not self._old.running(known.servers)
        leader = None if is_over else self._source_leader(known)  # a request could only time out
        plans = (known, leader.plan if leader else None)
        servers = [server for plan in plans if plan for server in plan.servers]
        running = self._old.running([*servers, *(leader.peers if leader else ())])
        plan, plan_index = self._target.plan()  # after the source: see "Two runs" in steps.py
        has_joined = not all(read_server(member.tags) for member in members_of(self._target))
        self.has_way_back = not has_joined and not running >= {server.name for server in servers}
        is_about_to_join = not (running or has_joined or self._trusts_copy)
        return Observation(
            leader=leader,
            running=running,
            plan=plan,
            plan_index=plan_index,
            has_joined=has_joined,
            is_copy_witnessed=is_about_to_join and self._is_witnessed(plan),
            is_copy_trusted=self._trusts_copy,
            now=time.time(),
        )

    def _source_leader(self, plan: Plan | None) -> Leader | None:
        """Consul adds each server of its pool to Raft, so it may list ours among its peers."""
        if (leader := self._source.leader(plan)) is None:
            return None
        members = patiently(lambda: members_of(self._target))
        ours = {server.address for server in servers_in(members, of_consul=False)}
        known = [server for each in (leader.plan, plan) if each for server in each.servers]
        peers = [peer for peer in leader.peers if peer.address not in ours]
        return dataclasses.replace(leader, peers=with_names(peers, known))

    def _is_witnessed(self, plan: Plan | None) -> bool:
        if plan is None or not plan.copied_index:
            return False
        return plan == self._witnessed or confirm_event_time(
            plan.seeds, self._gossip_keys(), plan.copied_event_time
        )

    def _gossip_keys(self) -> frozenset[str]:
        """The query for the keys fails if one server answers late."""
        if facts_of(self._target)["Stats"]["serf_lan"]["encrypted"] == "true":
            for _ in polls(PATIENCE_S, interval_s=0.5):
                if keys := gossip_keys_of(self._target):
                    return keys
        return frozenset()

    def _announce(self, seen: Observation) -> None:
        leader, direct = _leader(seen), self._source.direct
        self._validate()
        say_outline(f"Beginning the switch; Consul's leader is {leader.name}")
        clients = [
            format_address((member.address, member.port))
            for member in members_of(direct)
            if is_client(member.tags) and member.status is MemberStatus.ALIVE
        ]
        earlier = seen.plan.servers if seen.plan else ()
        plan = Plan(
            leader=leader.name,
            leader_url=direct.settings.address,
            leader_tls_name=direct.settings.tls_server_name,
            term=leader.last_log_term,
            servers=merged(earlier, leader.peers),
            seeds=tuple(comparison.sample(clients, SEEDS_MAX)),
        )
        self._target.replace_plan(plan, seen.plan_index)
        self._source.write_plan(plan)
        self._paused_at = None
        if not self._old.stop_command:
            say_now(
                f"You will be asked to stop Consul's servers, {leader.name} last.\n"
                f"{HOW_TO_STOP}\nWrites pause between the last two, so have a terminal "
                "ready on each server."
            )

    def _stop(self, title: str, servers: Sequence[OldServer]) -> None:
        say_outline(f"{title} {', '.join(server.name for server in servers)}")
        self.has_way_back = True
        self._old.stop(servers)

    def _stop_leader(self, seen: Observation, leaders: Sequence[OldServer]) -> None:
        """This may take long. A follower that runs meanwhile may give the leader a quorum."""
        assert seen.plan is not None
        say_outline(f"Stopping the last Consul server, {seen.plan.leader}")
        followers = [server for server in seen.plan.servers if server not in leaders]
        if self._old.stop(leaders, watched=followers):
            self._witnessed = seen.plan
        else:
            self._discard(seen)

    def _await_gossip(self, seen: Observation) -> bool:
        """Let the clients drop the stopped servers before the pause. Returns whether it waited.

        Each stopped server in a client's list costs that client one failed request.
        """
        assert seen.plan is not None
        has_waited = False
        for _ in polls(PATIENCE_S, interval_s=0.5):
            members = members_of(self._source.direct)
            alive = {
                m.name for m in members if is_server(m.tags) and m.status is MemberStatus.ALIVE
            }
            stopped = [each for each in seen.plan.servers if each.name in alive - seen.running]
            if not stopped:
                return has_waited
            has_waited = True
            if self._old.running(stopped):
                return True
        raise CommandError(f"{stopped[0].name} is alive in gossip, but its RPC port is closed.")

    def _copy(self, seen: Observation) -> None:
        """Restore and compare while the leader steps down. Mark the copy if nothing has moved."""
        leader = _leader(seen)
        assert leader.plan is not None
        assert leader.applied_index is not None
        say_outline(f"Restoring the snapshot of {leader.name}, index {leader.applied_index}")
        claim = self._target.replace_plan(leader.plan, seen.plan_index)
        self._source.save(self._snapshot)
        has_acls = facts_of(self._source.direct)["DebugConfig"]["ACLsEnabled"]
        with ThreadPoolExecutor(1) as pool:
            answers = pool.submit(comparison.source_answers, self._source.direct, has_acls=has_acls)
            self._target.restore(self._snapshot, claim)
        restored, index = patiently(self._target.plan)
        if restored != leader.plan or index > leader.applied_index:
            raise AnotherRun

        say_outline("Comparing the answers")
        found = comparison.all_differences(answers.result(), self._target)
        if (frozen := self._await_step_down(leader)) is None:
            return
        comparison.report(found, is_ignored=self._ignores_differences)
        verified = msgspec.structs.replace(
            leader.plan,
            copied_index=leader.applied_index,
            copied_event_time=frozen.event_time,
            copied_at=time.time(),
        )
        self._target.replace_plan(verified, index)

    def _discard(self, seen: Observation) -> None:
        assert seen.plan is not None
        say_outline("Discarding the copy, because a Consul server was started again")
        self._target.replace_plan(seen.plan.without_copy(), seen.plan_index)

    def _await_step_down(self, before: Leader) -> Leader | None:
        """Return the leader when it has stepped down, or None if it has not stayed frozen."""
        for _ in polls(PATIENCE_S):
            now = self._source_leader(before.plan)
            if now is None or not now.is_last_leader or now.applied_index != before.applied_index:
                return None
            if self._old.running(now.peers) - {now.name}:
                return None
            if not now.is_leading:
                return now
        raise CommandError(f"{before.name} still leads, so one of its followers must be running.")

    def _join(self, plan: Plan) -> bool:
        """Returns False if an old server runs again while the join fails."""
        if not plan.seeds:
            # Consul had no client agents, so no pool tells the target that these have left.
            for server in plan.servers:
                node = {"Node": server.name}
                self._target.put("/v1/catalog/deregister", json_body=node, timeout=TIMEOUT_S)
            return True
        say_outline("Joining the pool of the client agents")
        self.has_way_back = False
        for _ in polls(PATIENCE_S, interval_s=0.2):
            if not (error := join_error(self._target, plan.seeds)):
                return True
            if self._old.running(plan.servers):
                self._witnessed = None
                return False
        raise CommandError(
            f"The new servers cannot join: {error.strip()}\nRemove the cause and run this command "
            "again. If `registry members` lists no client agent, you can also start Consul again."
        )

    def _finish(self, plan: Plan | None) -> bool:
        self.has_way_back = False
        joined_at = time.monotonic()
        members = members_of(self._target)
        old_servers = servers_in(members, of_consul=True)
        self._validate_stopped(old_servers)
        say_outline("Removing the old servers from the pool")
        for member in members:
            if is_consul_server(member.tags) and not member.status.is_gone:
                self._target.put(key_path("/v1/agent/force-leave", member.name), timeout=TIMEOUT_S)
        say_outline("Waiting for calls of the clients")
        seeds = plan.seeds if plan else ()
        calls = patiently(lambda: await_calls(self._target, seeds, self._wait_s))
        self._old.await_commands()
        self._validate_stopped(old_servers)
        if calls.silent and not any(each.callers for each in calls.servers):
            raise CommandError(self._unreached_text(calls, plan))
        if self._paused_at is not None:
            say_now(f"    Writes were paused for {joined_at - self._paused_at:.1f} s.")
        for line in calls.lines():
            say_now(f"    {line}")
        self._target.delete(PLAN_PATH, timeout=TIMEOUT_S)
        return not calls.has_problems

    def _validate_stopped(self, servers: Sequence[OldServer]) -> None:
        if running := self._old.running(servers):
            raise CommandError(split_text(running))

    def _unreached_text(self, calls: Calls, plan: Plan | None) -> str:
        """A server forgets its callers when it restarts, and applications may use its HTTP API."""
        is_free = plan is not None and calls.is_unused and not self._target.written_key()
        way_back = "The new servers may have taken writes. To go back, use `registry to-consul`."
        lines = ["The switch is not complete.", *calls.lines(), "Then run this again."]
        return "\n".join([*lines, FREE_WAY_BACK if is_free else way_back])


def join_error(server: Client, seeds: Sequence[str]) -> str:
    """Join through all seeds at once. Returns "" as soon as one has answered."""

    def join(seed: str) -> str:
        try:
            server.put(key_path("/v1/agent/join", seed), timeout=PATIENCE_S)
        except RegistryError as error:
            return str(error)
        return ""

    for error in as_answered(join, seeds):
        if not error:
            break
    return error


def patiently(request: Callable[[], T]) -> T:
    """Repeat a read while the target elects a leader, or a follower lacks the restored tokens."""
    for _ in polls(PATIENCE_S):
        try:
            return request()
        except ApiError as error:
            if not error.is_transient and error.status != 403:
                raise
    return request()


def _leader(seen: Observation) -> Leader:
    assert seen.leader is not None
    return seen.leader
