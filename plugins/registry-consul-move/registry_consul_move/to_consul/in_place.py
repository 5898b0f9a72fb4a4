"""Replaces the registry by Consul on the same servers.

Each server writes Consul's data directory from its own state. No server is swapped before all have
done so, so Consul never starts without data.
"""

import shlex
import subprocess
import tempfile
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass

from registry.cli.command import CommandError
from registry.cli.processes import exit_text
from registry.client import Client
from registry.errors import RegistryError

from ..from_consul.clusters import (
    SNAPSHOT_TIMEOUT_S,
    STOP_TIMEOUT_S,
    TIMEOUT_S,
    RaftPeer,
    client_at,
    facts_of,
    has_quorum,
    join_error,
    patiently,
    polls,
    read,
    sample,
)
from ..from_consul.preflight import some
from ..terminal import say_now, say_outline
from .arrival import Arrivals, finish
from .client_back import PATH
from .handover import (
    PLAN_PATH,
    THAWED,
    Advised,
    Handover,
    Plan,
    plan_in,
    program_at,
)
from .observation import ANSWERS, next_step, observed, running
from .signatures import ForeignPlan

#: How long to wait for a server that does not answer, in case an earlier run is still swapping it.
SWAP_S = 10.0

#: How long to wait for a manual swap. A run that has lost its terminal must not wait forever.
BY_HAND_TIMEOUT_S = 900.0

#: The most client agents that Consul is told to join.
SEEDS_MAX = 8


@dataclass(kw_only=True)
class InPlace:
    #: The server at -http-addr, whichever program it runs.
    entry: Client
    #: Returns the plan, or raises `CommandError` if the switch must not begin.
    check: Callable[[Handover], Plan]
    swap_command: str
    wait_s: float
    #: The plan. It is set only after the servers have written Consul's data directories.
    _written: Plan | None = None

    def run(self, handover: Handover | None) -> bool:
        """Swap all servers, and return whether all clients have called Consul.

        `handover` is None if the server at -http-addr already runs Consul.
        """
        try:
            return self._switch(handover)
        except Advised, ForeignPlan:
            raise
        except (CommandError, RegistryError, OSError, KeyboardInterrupt) as error:
            if handover is not None and handover.stage == "none":
                raise
            plan = self._written
            apis = _apis(self.entry, plan) if plan else {self.entry.url: self.entry}
            programs = running_programs(apis)
            step = next_step(programs, are_files_written=plan is not None)
            reason = str(error) or "Interrupted."
            raise CommandError(f"{reason}\n{observed(programs)}\n{step}") from error

    def _switch(self, handover: Handover | None) -> bool:
        if handover is not None:
            if handover.stage != "handed-over":
                handover.hand_over(self.check(handover))
            plan = self._write_and_swap(handover)
        say_outline("Waiting for Consul's leader")
        try:
            stored = patiently(lambda: plan_in(self.entry))
        except RegistryError as error:
            if self._written:
                raise
            raise Advised(
                f"{error}\nAt {self.entry.url}, {ANSWERS[program_at(self.entry)]}. If another "
                "server still runs the registry, repeat this command with its -http-addr. "
                "Otherwise start Consul on all servers, and repeat this command."
            ) from error
        if stored is None:
            deleted_at = self.entry.get(PLAN_PATH, accept=(404,), timeout=TIMEOUT_S).index
            if handover is not None and deleted_at < handover.index:
                raise Advised(
                    "Consul answers, but lacks the copy. Stop it at once, and start it with the "
                    "data_dir of the registry."
                )
            return True  # another run has completed the switch and deleted the plan
        if handover is not None:
            handover.report_pause()
        else:
            plan = stored.verified(self.entry.settings)
            self._swap(plan, running_programs(_apis(self.entry, plan)))
        if plan.clients:  # the join only saves time: Consul's files list the members
            join_error(self.entry, sample(list(plan.clients.values()), SEEDS_MAX))
        return finish(self.entry, Arrivals(self.entry, plan), self.wait_s)

    def _write_and_swap(self, handover: Handover) -> Plan:
        plan = handover.plan()
        apis = _apis(self.entry, plan)
        programs = running_programs(apis)
        if swapped := [name for name in apis if programs[name] == "consul"]:
            # Some servers already run Consul, perhaps swapped by hand before the others wrote
            # Consul's files. So still ask the others to write, which is harmless if they already
            # have.
            for name in swapped:
                _validate_not_alone(name, apis[name], plan)
            apis = {name: api for name, api in apis.items() if programs[name] == "registry"}
        if apis:
            say_outline("Writing Consul's data directories")
            try:
                with ThreadPoolExecutor(len(apis)) as pool:
                    written = list(pool.map(lambda api: _write(api, handover, plan), apis.values()))
                if any(each != written[0] for each in written):
                    raise CommandError("The servers have written different snapshots.")
            except (CommandError, RegistryError) as error:
                # An earlier run's command may have swapped a server meanwhile.
                if "consul" in running_programs(apis).values():
                    return self._write_and_swap(handover)
                try:
                    outcome = undo(handover, plan)
                except Advised as refusal:
                    outcome = f"The servers take no writes. {refusal}"
                raise Advised(f"{error}\n{outcome}") from error
        self._swap(plan, programs)
        return plan

    def _swap(self, plan: Plan, programs: Mapping[str, str]) -> None:
        apis = _apis(self.entry, plan)
        self._written = plan
        if not (left := [each for each in plan.servers if programs[each.name] != "consul"]):
            return
        say_outline(f"Swapping the program on {', '.join(each.name for each in left)}")
        # Swap the server at -http-addr last. A later run reads the plan there, and Consul cannot
        # show it without a quorum.
        left.sort(key=lambda each: apis[each.name].url == self.entry.url)
        with tempfile.TemporaryFile("a+", errors="replace") as output:
            commands = {each: self._start(each, output.fileno()) for each in left}
            for _ in polls(STOP_TIMEOUT_S if self.swap_command else BY_HAND_TIMEOUT_S):
                statuses = {each: it.poll() for each, it in commands.items() if it}
                if not (left := [each for each in left if program_at(apis[each.name]) != "consul"]):
                    return
                if None not in statuses.values() and any(map(statuses.get, left)):
                    break  # all commands have ended, so waiting would change nothing
            if failed := next((each for each in left if statuses.get(each)), None):
                output.seek(0)
                reason = f"{exit_text(statuses[failed] or 0)}.\n{output.read(4096)}".strip()
                raise CommandError(f"The swap command for {failed.name} failed: {reason}")
        raise CommandError(f"Consul has not answered in time on {some([it.name for it in left])}.")

    def _start(self, server: RaftPeer, output: int) -> subprocess.Popen[bytes] | None:
        """Start the swap command.

        It outlives this run, because an interrupted swap could leave the server running no program.
        """
        if not self.swap_command:
            say_now(
                f"    Now kill the registry on {server.name} ({server.host}), and start Consul."
            )
            return None
        return subprocess.Popen(
            ["/bin/sh", "-c", command_line(self.swap_command, server)],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )


def _validate_not_alone(name: str, consul: Client, plan: Plan) -> None:
    """Refuse a Consul that has bootstrapped its own cluster.

    A Consul without data and without peers is fine: it replicates the data from the other servers.
    """
    with suppress(RegistryError):
        if len(read(consul, "/v1/status/peers") or ()) == 1 < len(plan.servers):
            raise Advised(
                f"Consul on {name} has begun a cluster without the copy. Stop it at once, rename "
                "its directory raft, and start it without -bootstrap."
            )


def _write(server: Client, handover: Handover, plan: Plan) -> object:
    """Make a server write Consul's directory. The result must be the same on all servers."""
    handover.await_stage_at(server)
    answer = server.put(PATH, {"version": plan.version}, timeout=SNAPSHOT_TIMEOUT_S).json()
    return answer["Index"], answer["Servers"]


def undo(handover: Handover, plan: Plan, *, is_forced: bool = False) -> str:
    """Abort the switch: remove Consul's snapshot, allow writes, and return a message to print.

    Raises `Advised` unless all servers run the registry and Consul has run on none. With
    `is_forced`, it is enough that a quorum runs the registry and no server answers as Consul.
    """
    apis = _apis(handover.ours, plan)
    programs = {name: program_at(api) for name, api in apis.items()}
    ours = frozenset(name for name in apis if programs[name] == "registry")
    can_force = has_quorum(plan.servers, ours) and "consul" not in programs.values()
    if ours != apis.keys() and not (is_forced and can_force):
        step = _instead_of_abort(programs, can_force=can_force)
        raise Advised(f"The switch cannot be aborted.\n{observed(programs)}\n{step}")

    def is_outdated(name: str) -> bool:
        handover.await_stage_at(apis[name])
        return bool(apis[name].get(PATH, timeout=TIMEOUT_S).json()["Outdated"])

    if (outdated := sorted(filter(is_outdated, ours))) and not is_forced:
        raise Advised(
            f"Consul has already run on {some(outdated)}, and may have accepted writes. To keep "
            "them, stop the registry there, put back the directory raft that Consul has used, "
            "start Consul, and run `registry to-consul run`. To discard them, run "
            "`registry to-consul abort -force`."
        )

    def withdraw_files() -> None:
        for name in ours:
            handover.await_stage_at(apis[name])
            apis[name].delete(PATH, timeout=TIMEOUT_S)

    handover.validate_claim()
    # Remove the snapshot before going back to the stage "frozen". If we are interrupted in that
    # stage, the next `abort` only allows writes again, and does not remove it.
    withdraw_files()
    handover.set_stage("frozen")
    withdraw_files()  # withdraw again, since another run may have rewritten the files meanwhile
    handover.thaw()
    return "The registry's servers take writes again, without Consul's." if outdated else THAWED


def _instead_of_abort(programs: Mapping[str, str], *, can_force: bool) -> str:
    if running(programs, "consul"):
        return (
            "Consul may have accepted writes. Start Consul on the other servers too, and run "
            "`registry to-consul run`. Afterwards you can move from Consul again."
        )
    silent = running(programs, "")
    step = f"Start the registry on {silent}, and repeat this command."
    if can_force:
        step += (
            f" To do without {silent}, run `registry to-consul abort -force`, and never start "
            "Consul there."
        )
    return step


def running_programs(apis: Mapping[str, Client]) -> dict[str, str]:
    """Return the program of each server, waiting for servers that are being swapped."""
    for _ in polls(SWAP_S):
        if all((programs := {name: program_at(api) for name, api in apis.items()}).values()):
            break
    return programs


def _apis(entry: Client, plan: Plan) -> dict[str, Client]:
    with suppress(CommandError, RegistryError):
        if len(plan.apis) == 1 and facts_of(entry)["Config"]["Server"]:
            # Do not use the address in the plan: a single server may have a new address in a new
            # container.
            return dict.fromkeys(plan.apis, entry)
    return {name: client_at(entry, url, tls_name) for name, (url, tls_name) in plan.apis.items()}


def command_line(template: str, server: RaftPeer) -> str:
    """Fill in `{name}` and `{address}`. A member chooses its own name, so both are quoted."""
    for field, word in ("{name}", server.name), ("{address}", server.host):
        if field in template and word.startswith("-"):
            raise CommandError(f"The command would mistake the server {word!r} for an option.")
    host = shlex.quote(server.host)
    parts = [part.replace("{address}", host) for part in template.split("{name}")]
    return shlex.quote(server.name).join(parts)
