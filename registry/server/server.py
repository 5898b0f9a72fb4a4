"""A server: the replicated state machine behind Raft, as the backend of the agent facade.

A write takes these steps: the leader adds the time and ids to the typed command, encodes and
proposes it, syncs it to disk together with others, commits it, applies it in one store write, and
answers. `registry.server.reading.reads` describes reads. A follower sends both to the leader
(`forwarding`), except for stale reads.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from registry.errors import NotLeader, RegistryError, SecretUnavailable, TokenNotFound
from registry.membership.addresses import format_address
from registry.raft.messages import Configuration
from registry.raft.ready import RaftRole, RoleChange
from registry.raft.shell.reports import LogStatus
from registry.server.access.bound import BoundBackend
from registry.server.access.calls import answer_checked
from registry.server.access.mixed import OtherGates
from registry.server.access.writes import propose_checked
from registry.server.answers import ANSWERS
from registry.server.bootstrap import Bootstrap
from registry.server.change_feed import ChangeFeed
from registry.server.datacenters import DatacenterClients
from registry.server.host import Host, ServerPlugins
from registry.server.large_nodes import propose_in_groups
from registry.server.leader import SESSION_COMMANDS, LeaderDuties
from registry.server.members import (
    ServerMember,
    servers_of,
    validate_level,
)
from registry.server.operations import TIMERS
from registry.server.reading.reads import Reads
from registry.server.readmission import Readmission
from registry.server.restores import prepare_restore
from registry.server.rpc.calls import (
    AuthorityCall,
    Call,
    CertificateCall,
    CommandCall,
    IssuedCertificate,
    LeaderCall,
    PeersCall,
    QueryCall,
    RemoveCall,
)
from registry.server.rpc.endpoint import ServerCalls
from registry.server.rpc.forwarding import TEMPORARY_REFUSALS, Forwarding
from registry.server.rpc.network import ServerNetwork
from registry.server.settings import ServerSettings
from registry.server.validation import plugin_refusal
from registry.shares import CallBudget
from registry.state.access.rechecked import Rechecked
from registry.state.acl.login import DeleteAuthMethod, SetAuthMethod, SetBindingRule
from registry.state.acl.tables import acl_index
from registry.state.backup.restore import SwitchState
from registry.state.base import (
    WOULD_SUCCEED,
    Command,
    Query,
    ReadOptions,
    ReadResult,
    Refused,
    Transaction,
)
from registry.state.catalog.commands import Deregister, DeregisterMember, GiveOrder, Register
from registry.state.kv import KvSet, SecretValue
from registry.state.level import needed_level, state_level
from registry.state.limits import (
    USUAL_ENTRY_BYTES,
    validate_command,
    validate_size_without_values,
)
from registry.state.machine import StateMachine, encode_command
from registry.state.recent import LEADERSHIP
from registry.state.recent_queries import ChangedAfter
from registry.state.txn import Txn, TxnOutcome, carries_secret
from registry.tasks import task_group
from registry.values.members import Member

if TYPE_CHECKING:
    from registry.server.access.gate import Gate
    from registry.server.acl.secondary import SecondaryAcl
    from registry.server.consensus import ClusterConsensus
    from registry.server.login.logins import Logins
    from registry.server.migration import Migrations

logger = logging.getLogger("registry.server")

T = TypeVar("T")

#: The hold time of a client that follows changes. It shows the state to a user, and should soon say
#: that the state may be old.
FOLLOWER_HOLD_S: Final = 3.0

#: How long a leaving server waits until it is removed from the Raft configuration.
REMOVAL_LIMIT_S = 5.0

#: The commands that need `Server._prepared`.
_PREPARED_COMMANDS: Final = frozenset(
    {
        SwitchState,
        Register,
        Deregister,
        DeregisterMember,
        SetAuthMethod,
        SetBindingRule,
        DeleteAuthMethod,
    }
)


class Server:
    """Implements `registry.agent.protocols.Backend`. `run` owns all tasks of the server."""

    def __init__(
        self,
        settings: ServerSettings,
        machine: StateMachine,
        driver: ClusterConsensus,
        network: ServerNetwork,
        host: Host,
        gate: Gate | None,
    ) -> None:
        """`network` is the network whose transport `driver` uses."""
        self._limit = host.limit
        self.recorder = recorder = host.recorder
        self.settings = settings
        self.machine = machine
        self.driver = driver
        self.network = network
        #: None while access control is off.
        self.gate = gate
        self.logins: Logins | None = None
        self.migrations: Migrations | None = None
        #: Set if access control is on, and another datacenter is the primary.
        self.secondary: SecondaryAcl | None = None
        self.other_gates = OtherGates(settings.facts.node_name, machine.reader)
        #: Whether this server is asking the leader to remove its id from the Raft configuration.
        self.is_leaving = False
        self.reads = Reads(
            machine,
            driver,
            hold_timeout_s=settings.hold_timeout_s,
            access=gate,
            other_gates=self.other_gates,
        )
        #: Delivers changes to the plugins that subscribe to them.
        self.feed = ChangeFeed(machine, self.propose, host.plugins.sinks, host.show_record)
        self.validators = tuple(host.plugins.validators)
        #: A feature level that all servers of a configuration have. Finding it reads the tags of
        #: all members, so it is kept until one of them changes.
        self._level_found: tuple[int, Configuration] | None = None
        self._servers: list[ServerMember] | None = None
        self.pool = host.gossip
        self.duties = LeaderDuties(self)
        self.bootstrap = Bootstrap(
            expect=settings.bootstrap_expect,
            engine=settings.first_engine,
            consensus=driver,
            servers=self.server_members,
            ask=lambda address: self.ask_at(address, PeersCall()),
            replace_former=lambda answers: self.readmission.replace_former(answers),
        )
        self.readmission = Readmission(
            address=format_address((settings.facts.address, settings.facts.server_port)),
            consensus=driver,
            servers=self.server_members,
            ask=lambda address: self.ask_at(address, PeersCall(confirmed=True)),
            remove=self._remove_former_entry,
        )
        #: The current address of a server by its id; the Raft configuration may not have it yet.
        self.address_of = network.addresses.address_of
        facts, hold_s = settings.facts, settings.hold_timeout_s
        #: Three quarters of what consensus takes. The rest is for the leader's own commands.
        self._proposals = CallBudget(scale=3)
        self.forwarding = Forwarding(driver, network.pool, self.address_of, hold_s)
        self.datacenters: DatacenterClients = DatacenterClients(
            facts.datacenter,
            facts.node_name,
            hold_s,
            host.gossip.wan,
            recorder.count,
            network.settings.pool,
        )
        self._timers = {kind: recorder.timer(name).add for kind, name in TIMERS.items()}
        self.on_failure = host.on_failure
        #: Called for each read.
        self.count_query = recorder.counter("rpc.query").add
        #: Called to issue a certificate; None if this server issues none.
        self.on_authority: Callable[[AuthorityCall], Awaitable[str]] | None = None
        self.on_certificate: Callable[[CertificateCall], Awaitable[IssuedCertificate]] | None = None
        driver.role_changes.subscribe(self._role_changed)
        self.reads.on_failure = host.on_failure
        driver.failures.subscribe(self.reads.on_failure)
        network.transport.attach(driver)
        network.rpc.serve(ServerCalls(self).handlers())

    async def run(self) -> None:
        """Serve until cancelled. Raises `StorageError` if the store fails; the process must end."""
        async with task_group() as group:
            group.create_task(self.network.run())
            group.create_task(self.driver.run())
            group.create_task(self.duties.run())
            group.create_task(self.bootstrap.run())
            group.create_task(self.readmission.run())
            group.create_task(self.feed.run())
            group.create_task(self.datacenters.run())
            if self.settings.serves_ui:
                group.create_task(self.reads.summaries.find())
            if self.secondary is not None:
                group.create_task(self.secondary.grants.run())

    def use_plugins(self, plugins: ServerPlugins) -> None:
        """Use these contributions from now on."""
        self.feed.replace(plugins.sinks)
        self.validators = tuple(plugins.validators)
        if self.logins is not None:
            self.logins.types = plugins.login_types

    def member_changed(self, member: Member) -> None:
        """A gossip member has changed. REAPED means that the pool has forgotten it. Never waits."""
        self._note_member(member)
        self.duties.reconciler.member_changed(member)
        self._members_changed()

    def _note_member(self, member: Member) -> None:
        self.network.member_changed(member)
        if self.gate is None:
            self.other_gates.member_changed(member)

    def _members_changed(self) -> None:
        self._level_found = self._servers = None
        self.bootstrap.members_changed()
        self.readmission.members_changed()

    def server_members(self) -> list[ServerMember]:
        """The servers of this datacenter, as the gossip pool knows them."""
        return servers_of(self.pool.members(), self.settings.facts.datacenter)

    def known_servers(self) -> Sequence[ServerMember]:
        """Like `server_members`, but kept: any caller may ask, and pools are large."""
        if self._servers is None:
            self._servers = self.server_members()
        return self._servers

    def server_names(self) -> Mapping[str, str]:
        """The names of the servers by id."""
        facts = self.settings.facts
        return {each.id: each.name for each in self.known_servers()} | {
            facts.node_id: facts.node_name
        }

    async def ask_at(self, address: str, call: Call[T]) -> T:
        """Return the answer of the server at an address."""
        return await call.send(await self.network.pool.connect(address))

    async def _remove_former_entry(self, address: str) -> None:
        async with asyncio.timeout(self.settings.hold_timeout_s):
            call = RemoveCall(server_id=self.driver.server_id, comes_back=True)
            self.is_leaving = True
            try:
                await self.ask_at(address, call)
            finally:
                self.is_leaving = False

    def _role_changed(self, change: RoleChange) -> None:
        self.duties.role_changed(change)
        self.forwarding.leader_changed()
        self.machine.topics.publish(frozenset({LEADERSHIP}))
        if change.role is RaftRole.LEADER:
            self.pool.announce_leader()

    def admit(self, request: object, consistency: str = "") -> None:
        """Count a command, query or call that arrives from outside. Raises `RateLimited`."""
        self._limit(request, consistency, self.driver.is_leader)

    def acting_as(self, token: str) -> BoundBackend:
        return BoundBackend(self, token)

    async def write(self, command: Command, token: str = "") -> Any:
        """Propose a command on the leader; holds the request while there is no leader (R-67).

        Only a command that was refused before it was appended is tried again. If the outcome is
        unknown, `OutcomeUnknown` is raised. Raises `TooLarge` for a command above the limits.
        """
        validate_command(command)
        if (
            self.validators
            and self.gate is None
            and not carries_secret(command)
            and (refused := await plugin_refusal(self.validators, command))
        ):
            return refused
        try:
            return await self.write_here(command, token)
        except (NotLeader, *TEMPORARY_REFUSALS):
            return await self.forwarding.to_leader(
                CommandCall(command=command), lambda: self.write_here(command, token), token=token
            )

    def write_here(self, command: Command, token: str) -> Awaitable[Any]:
        """Check the token and propose, as the leader; raises `NotLeader` on other servers."""
        if self.gate is not None:
            return propose_checked(self, self.gate, command, token)
        if self.other_gates.enforcing and self.driver.is_leader:
            self.other_gates.validate_open()
        value = getattr(command, "value", None)  # most commands need no further call
        if type(value) is SecretValue or (type(command) is Txn and carries_secret(command)):
            raise SecretUnavailable("secret values need access control: set acl.enabled")
        return self.propose(command)

    async def propose(self, command: Command, checked: set[str] | None = None) -> Any:
        """Propose once, as the leader; raises `NotLeader` on other servers.

        No token is checked: this is for the gate and for the server's own duties. `checked` are the
        rights for `Rechecked`.

        Raises `OutOfRange` for values that no field can hold, and `ServerTooOld` for a command that
        not all servers know. In both cases nothing was proposed.
        """
        kind, began_s = type(command), time.perf_counter()
        self._validate_level(needed_level(command))
        if command.origin is not None and command.origin.is_dry_run:
            return self._dry_run(command)
        if kind in _PREPARED_COMMANDS:
            prepared = await self._prepared(command)
            if isinstance(prepared, Refused):
                return prepared
            command = prepared
        entry = stamped = command.stamped(time.time_ns() // 1_000_000)
        if checked is not None and acl_index(self.machine.reader):  # else all callers are alike
            entry = Rechecked.around(stamped, checked)
        data = encode_command(entry)
        if len(data) > USUAL_ENTRY_BYTES:
            self._validate_large(command, len(data))

        def submit() -> Awaitable[Any]:
            applied = self.driver.submit(data)
            return self.duties.observe(stamped, applied) if kind in SESSION_COMMANDS else applied

        result = await self._proposals.run(len(data), submit)
        if (timer := self._timers.get(kind)) is not None:
            timer((time.perf_counter() - began_s) * 1000)
        if type(command) is GiveOrder:
            self.pool.announce_order(command.node)
        return result

    def _validate_large(self, command: Command, size: int) -> None:
        """Raise `TooLarge` unless this entry may exceed the usual size."""
        validate_size_without_values(command, size)
        self.driver.validate_size(size)

    def _dry_run(self, command: Command) -> Any:
        """Apply a write to a copy of the state. Returns its refusal, or `WOULD_SUCCEED`."""
        if not self.driver.is_leader:
            raise NotLeader(self.driver.leader_id)
        if type(command) not in (KvSet, Txn):
            return Refused("only plain writes and transactions have a dry run", "bad-request")
        command = command.stamped(time.time_ns() // 1_000_000)
        if (size := len(encode_command(command))) > USUAL_ENTRY_BYTES:  # raises `OutOfRange`
            self._validate_large(command, size)
        machine = self.machine
        result = command.apply(Transaction(machine.reader, machine.index + 1, command.now_ms))
        is_refused = isinstance(result, Refused) or (
            isinstance(result, TxnOutcome) and result.errors
        )
        return result if is_refused else WOULD_SUCCEED

    async def _prepared(self, command: Command) -> Command | Refused:
        """Do the work that some commands need before they are proposed."""
        if self.logins is not None and self.driver.is_leader:
            command = await self.logins.prepared(command)
        if isinstance(command, SwitchState):
            if not self.driver.is_leader:
                raise NotLeader(self.driver.leader_id)
            return await prepare_restore(self.machine, command, self._validate_level)
        if self.driver.is_leader and (
            isinstance(command, Deregister)
            or (isinstance(command, Register) and not command.service)
        ):
            await propose_in_groups(command, self.machine, self.propose)
        return command

    def _validate_level(self, level: int) -> None:
        # Gossip must not decide about the first level: a forged member could prevent each write.
        if level <= 1 or not self.driver.is_leader:
            return
        needs = level, self.driver.configuration
        if needs != self._level_found:
            servers, members = needs[1].servers, self.server_members()
            if state_level(self.machine.reader) >= level:
                # A restart forgets a dead server's tags. It had the level when the state got it.
                known = {member.id for member in members}
                servers = tuple(server for server in servers if server.id in known)
            validate_level(level, servers, members)
            self._level_found = needs

    async def read(self, query: Query, options: ReadOptions, token: str = "") -> ReadResult:
        """Answer from this server if the consistency mode allows it, else from the leader."""
        self.count_query(1)
        asked_at_s = time.monotonic()
        if self.driver.is_leader or options.mode == "stale":
            try:
                return await self.read_here(query, options, token)
            except NotLeader:
                pass
            except TokenNotFound:
                # A new token may not have reached this follower yet.
                if self.driver.is_leader or not self.driver.leader_id:
                    raise
        # If the local state is too old, ask the leader, which is never stale.
        if options.mode == "stale":
            options = msgspec.structs.replace(options, mode="default")
        call = QueryCall(query=query, options=options, asked_at_s=asked_at_s)
        return await self.forwarding.to_leader(
            call,
            lambda: self.read_here(query, call.options_left(), token),
            token=token,
            hold_s=FOLLOWER_HOLD_S if isinstance(query, ChangedAfter) else None,
        )

    def read_here(self, query: Query, options: ReadOptions, token: str) -> Awaitable[ReadResult]:
        """Answer from this server's state, or raise `NotLeader`."""
        return (self.secondary or self.reads).read(query, options, token)

    async def ask(self, call: Call[T], token: str = "") -> T:
        """Answer a call, or make the leader answer if only it can.

        Raises `NotLeader` if another server has forwarded the call here by mistake.
        """

        def answer() -> Awaitable[T]:
            if self.gate is not None:
                return answer_checked(self, self.gate, call, token)
            if not call.ignores_token:
                self.other_gates.validate_open()
            return ANSWERS[type(call)](self, call)

        if isinstance(call, LeaderCall) and not call.hop:
            return await self.forwarding.to_leader(call, answer, token=token)
        return await answer()

    @property
    def has_others(self) -> bool:
        """Return whether there are other servers in the Raft configuration."""
        servers = self.driver.configuration.servers
        return any(server.id != self.driver.server_id for server in servers)

    async def removed(self) -> None:
        """After leaving the pool, wait until the others have removed this server from Raft.

        Returns at once if there are no others, and after `REMOVAL_LIMIT_S` in any case.
        """
        if not self.has_others:
            return
        self.is_leaving = True
        try:
            async with asyncio.timeout(REMOVAL_LIMIT_S):
                # Ask, because gossip alone does not make the leader remove a server that answers.
                with suppress(RegistryError):
                    await self.ask(RemoveCall(server_id=self.driver.server_id))
                await self.driver.wait_until_removed()
            logger.info("this server is out of the raft configuration")
        except TimeoutError:
            logger.warning(
                "the others have not removed this server from the raft configuration; if it stays "
                "listed there, use: operator raft remove-peer -id=%s",
                self.driver.server_id,
            )

    def log_status(self) -> LogStatus:
        segment, health = self.driver.configuration.segment, self.driver.engine_health
        problem = health.problem
        if self.driver.outage and not problem:
            problem = "the new cluster has no log there yet; another server may know the reason"
        epoch = max(0, self.driver.term - segment.first_term) if segment.name else 0
        engine = segment.engine or "raft"
        return LogStatus(engine, not problem, segment.name, epoch, problem, health.failures)

    def statistics(self) -> dict[str, dict[str, str]]:
        """The statistics for `/v1/agent/self` and `registry info`. All values are texts."""
        leader = self.driver.is_leader
        return {
            "consul": {
                "acl": "disabled" if self.gate is None else "enabled",
                "bootstrap": str(self.settings.bootstrap).lower(),
                "known_datacenters": str(self.datacenters.count),
                "leader": str(leader).lower(),
                "leader_addr": self.address_of(self.driver.leader_id),
                "server": "true",
            },
            "raft": self.driver.statistics(),
            **self.log_status().statistics(),
        }
