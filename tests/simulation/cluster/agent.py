"""A host that runs a production `AgentNode`, and reports the server's steps to the checks."""

import asyncio
import json
import pkgutil
import sys
from collections.abc import Callable, Sequence
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any

from registry import features
from registry.agent.client_backend import ClientBackend
from registry.agent.node import AgentNode
from registry.agent.process.logs import LogTap
from registry.agent.process.startup import AgentStartup
from registry.agent.roles.base import AgentRole
from registry.agent.roles.client import ClientRole
from registry.agent.roles.server import ServerRole
from registry.agent.views.view import Views
from registry.config.final_config import HostFacts
from registry.config.flags import AgentFlags
from registry.config.loader import load_flags
from registry.errors import LeftOut, RegistryError, StorageError
from registry.http.front_ends import front_ends
from registry.plugins import Plugins
from registry.plugins.record import BUILTIN
from registry.raft.membership import ConfigChange, Seal
from registry.raft.messages import AnyMessage, Entry, EntryKind, HardState
from registry.raft.ready import RoleChange
from registry.raft.shell.driver import RaftDriver
from registry.server.cluster.autopilot import Removal
from registry.server.rpc_handlers import ClusterHandlers
from registry.server.server import Server
from registry.testing.api_server import builtin_plugins
from registry.values.members import MemberStatus
from simulation.cluster import plugin
from simulation.cluster.consensus import core_state
from simulation.cluster.store import SimulatedStore, StoreDisk
from simulation.world.files import ROOT
from simulation.world.host import Host
from simulation.world.process import Process
from simulation.world.substitutes import PRETENDED_LEVEL

if TYPE_CHECKING:
    from simulation.checks.base import Check
    from simulation.cluster.cluster import Cluster

DATA_DIR = f"{ROOT}/data"

#: Two clocks may differ by twice this much; leases allow for 15 %.
_DRIFT_MAX = 0.05

# Features import their modules when an agent starts. Files and sockets are simulated by then.
for _module in pkgutil.walk_packages(features.__path__, f"{features.__name__}."):
    import_module(_module.name)


@cache
def _plugins() -> Plugins:
    plugins = builtin_plugins()
    plugins.add("simulation", plugin, source=BUILTIN)
    plugins.configure({})
    return plugins


@cache
def _startup(keys: str) -> AgentStartup:
    flags = AgentFlags(values=json.loads(keys))
    return AgentStartup(flags, _plugins(), load_flags(flags, _plugins(), host=HostFacts("host")))


class Agent(Host):
    """`process` and the objects of the agent belong to the latest start."""

    process: Process
    node: AgentNode
    store: SimulatedStore
    server: Server
    driver: RaftDriver
    backend: ClientBackend  # only of a client agent
    views: Views
    _driver_process: Process | None = None
    _has_node = False  # right after a start, `node` is still that of the earlier process
    feature_level = PRETENDED_LEVEL
    #: The feature level of the version that the next start runs.
    installed_level = PRETENDED_LEVEL
    _with_bootstrap = would_found = False
    lost_batches = 0  # of its store, in its last crash

    def __init__(self, cluster: Cluster, name: str, ip: str, keys: dict[str, Any]) -> None:
        rate = 1 + cluster.rng.uniform(-_DRIFT_MAX, _DRIFT_MAX)
        super().__init__(cluster.network, name, ip, rate)
        self.cluster = cluster
        self.disk = StoreDisk()
        #: A server outside the cluster's history has none.
        self.checks = cluster.checks
        #: The configuration of the next start.
        self.keys = {"node_name": name, "data_dir": DATA_DIR, **keys}
        #: If the agent ends with an error that has one of these texts, an operator calls that
        #: function and starts the agent again.
        self.remedies: dict[str, Callable[[], object]] = {}
        #: The errors of the starts that found that a recovery had left this server out. It is None
        #: unless a test recovers servers, so that such an error fails any other run.
        self.refusals: list[str] | None = None
        #: Its address when it last got an older disk.
        self.older_disk_ip = ""

    @property
    def is_running(self) -> bool:
        return self._has_node and not self.process.is_paused and self.node.running.is_set()

    @property
    def is_serving(self) -> bool:
        """Whether it runs, and was not told to stop."""
        return self.is_running and not self.node._stopping.is_set()

    @property
    def has_consensus(self) -> bool:
        """Whether `driver` belongs to a process that is alive, though perhaps paused."""
        return self._driver_process is not None and self._driver_process.is_alive

    @property
    def _observers(self) -> Sequence[Check]:
        """Blank servers that replace a cluster first elect a leader in a log of their own."""
        is_founding = (
            self.cluster.has_lost_all_servers and not self.driver._log.log_generation.number
        )
        return () if is_founding else self.checks

    def keys_for_another_host(self) -> dict[str, Any]:
        """The configuration without the agent's name, and without the programs of its host."""
        own = "node_name", "services"
        return {key: value for key, value in self.keys.items() if key not in own}

    def sees_alive(self, server_id: str) -> bool:
        """Whether this server's gossip lists the other one as alive."""
        members = self.server.members.servers()
        return any(each.id == server_id and each.status is MemberStatus.ALIVE for each in members)

    def start(self, *, with_bootstrap: bool = False) -> None:
        """`with_bootstrap` replaces `-bootstrap-expect` for this start. Such a server sets
        `would_found` in place of founding a cluster, because the checks follow only one."""
        self._with_bootstrap = with_bootstrap
        self.would_found = False
        self.has_power = True
        self._has_node = False
        self.process = Process(self)
        self.task = self.process.spawn(self._supervise())

    async def stop(self) -> None:
        """Stop without leaving, as a server does after SIGTERM, and wait for the end."""
        await self._end_by(lambda: self.node.stop("terminated", leave=False))

    async def leave(self) -> None:
        """Leave the pool, as a client agent does after SIGTERM, and wait for the end."""
        await self._end_by(lambda: self.node.stop("terminated", leave=True))

    async def stop_for_restart(self) -> None:
        """Do what SIGUSR2 does, and wait for the end."""
        await self._end_by(self.node.stop_for_restart)

    async def _end_by(self, stop: Callable[[], None]) -> None:
        self.process.call_soon(stop)
        while self.process.is_alive:  # noqa: ASYNC110
            await asyncio.sleep(0.1)

    def crash(self, *, loses_power: bool) -> None:
        self.scheduler.note("power lost" if loses_power else "killed", self.name)
        self.has_power = not loses_power
        self.process.kill()
        self.lost_batches = self.disk.crash(self.rng)
        self.scheduler.counts["unsynced batches lost"] += self.lost_batches
        if loses_power:
            self.scheduler.counts["unsynced files cut"] += self.files.lose_power(self.rng)

    async def _supervise(self) -> None:
        try:
            await self._run()
        except LeftOut as error:
            if self.refusals is None:
                raise
            self.refusals.append(str(error))
            self.process.kill()
        except RegistryError as error:
            if (text := next((each for each in self.remedies if each in str(error)), None)) is None:
                raise
            self.scheduler.note("refused by name", f"{self.name}: {error}")
            self.process.kill()
            self.remedies.pop(text)()
            self.start()

    def read_startup(self) -> AgentStartup:
        keys = {**self.keys, "bind_addr": self.ip, "client_addr": self.ip}
        if self._with_bootstrap:
            keys |= {"bootstrap": True, "bootstrap_expect": 0}
        return _startup(json.dumps(keys))

    async def _run(self) -> None:
        self.node = _ObservedNode(self.read_startup(), front_ends(), LogTap())
        self.node.agent = self
        self._has_node = True
        # The garbage collector cannot see the cycle through cached responses and their metrics.
        metrics = self.node.resources.metrics

        def drop_collectors() -> None:
            metrics.collectors.clear()
            metrics.slow_collectors.clear()

        self.process.on_dispose = drop_collectors
        try:
            await self.node.run()
        except StorageError:
            if not (hasattr(self, "store") and self.store.has_failed):
                raise
        if hasattr(self, "store") and self.store.has_failed:
            self.scheduler.note("ended by its disk", self.name)
            self.store.has_ended_process = True
            self.disk.crash(self.rng)
        self.process.kill()

    def observe(self, driver: Any) -> None:
        """Call the checks after these methods."""
        self.driver = driver
        machine = driver._parts.machine
        loop = driver._loop
        apply_now = loop.applier._apply_now
        change_role = loop.transitions.change_role
        send = loop.transport.send
        install = machine.install

        def sent(messages: Sequence[AnyMessage]) -> None:
            for check in self._observers:
                for message in messages:
                    check.sent(self, message)
            send(messages)

        def applied(entries: Sequence[Entry]) -> None:
            # A snapshot may overtake the entries that wait for the preparation of a restore.
            is_overtaken = entries[-1].index < machine.applied_index
            apply_now(entries)
            if is_overtaken:
                return
            for check in self._observers:
                check.applied(self, entries)

        def role_changed(change: RoleChange) -> None:
            change_role(change)
            for check in self._observers:
                check.role_changed(self, change)

        def installed(prepared: object) -> None:
            install(prepared)
            self.scheduler.note("snapshot installed", self.name)

        async def held_back(configuration: object) -> None:
            self.would_found = True
            await asyncio.Event().wait()

        if self._with_bootstrap:
            driver.bootstrap = held_back
        loop.applier._apply_now = applied
        loop.transitions.change_role = role_changed
        loop.transport.send = sent
        machine.install = installed
        self._observe_core(driver)

    def _observe_core(self, driver: Any) -> None:
        self._driver_process = process = self.process
        step = driver._loop.step
        save = driver._log.save
        core, state = driver._state.core, core_state(driver)
        last_mark: object = None

        def saved(hard_state: HardState | None, entries: Sequence[Entry]) -> None:
            save(hard_state, entries)
            if entries:
                previous_term = driver._log.term(entries[0].index - 1)
                for check in self._observers:
                    check.appended(self, entries, previous_term)

        def stepped() -> None:
            nonlocal core, state, last_mark
            step()
            new = driver._state.core
            log = driver._state.core._log
            # Most steps only handle a heartbeat, and must stay cheap.
            positions = log.last_index, log.last_term, log.commit_index, log.applied_index
            mark = new, new.role, new._replica.hard_state, positions
            if mark != last_mark and process.is_alive:
                before, state = state, core_state(driver)
                for check in self._observers if new is core else ():
                    check.stepped(self, before, state)
                core = new
                last_mark = mark

        driver._loop.step = stepped
        driver._log.save = saved

    def observe_leader_tasks(self, server: Any) -> None:
        """Call the checks before the proposals of a leader."""
        self.server, self.feature_level = server, server.settings.facts.feature_level
        driver = server.driver
        autopilot = server.autopilot
        submit = driver.submit
        propose = driver.change_configuration
        remove = autopilot._remove

        def submitted(data: bytes, kind: EntryKind = EntryKind.COMMAND) -> Any:
            if driver.is_leader and kind is EntryKind.COMMAND:
                for check in self._observers:
                    check.submitted(self, data)
            return submit(data, kind)

        def decided(change: ConfigChange | Seal) -> Any:
            is_asked = sys._getframe(1).f_code is ClusterHandlers.remove_server.__code__
            if driver.is_leader and change.based_on == driver.configuration.index and not is_asked:
                for check in self._observers:
                    check.decided(self, change)
            return propose(change)

        def pruned(removal: Removal) -> Any:
            for check in self._observers:
                check.pruned(self, removal.server.id)
            return remove(removal)

        driver.submit = submitted
        driver.change_configuration = decided
        autopilot._remove = pruned


class _ObservedNode(AgentNode):
    agent: Agent

    def _role(self) -> AgentRole:
        if isinstance(role := super()._role(), ServerRole):
            self.agent.observe(role.server.driver)
            self.agent.observe_leader_tasks(role.server)
        elif isinstance(role, ClientRole):
            self.agent.backend = role.backend
        self.agent.views = role.views
        return role
