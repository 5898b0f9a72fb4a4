"""Converts one Consul server into a registry server. `rules` explains the order of the steps.

Progress is recorded only in the fence file (see `fence`). Until that says `MOVED`, the new store
has never been used, so after a crash the move simply starts over.
"""

import asyncio
import logging
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing
from pathlib import Path
from typing import IO

from msgspec.structs import replace

from registry.agent import identity
from registry.agent.data_directory import prepare_data_directory
from registry.agent.roles.server import open_store
from registry.agent.snapshot_file import chunks
from registry.config.data_dir import MEMBERS_FILE, MOVED
from registry.config.loader import LoadedConfig
from registry.config.validation_report import KeyReport, KeyStatus
from registry.config.values import AgentConfig
from registry.errors import StorageError
from registry.features.from_consul.client.directory import error_text, import_directory
from registry.features.from_consul.file_backups import set_aside
from registry.features.from_consul.server import rules
from registry.features.from_consul.server.consul_log import ConsulLog, find_program, read_log
from registry.features.from_consul.server.fence import MOVING, is_fenced, locked_log, write_fence
from registry.features.from_consul.server.log_exchange import LogExchange
from registry.features.from_consul.snapshot.dump import convert, log_losses
from registry.membership.addresses import format_address
from registry.membership.serf.snapshot import replay
from registry.plugins import Plugins
from registry.raft.shell.disk import ServerIdentity, stored_identity
from registry.runtime.background import Unthrottled
from registry.runtime.private_files import remove_tree
from registry.server.cluster.bootstrap import Wait
from registry.server.cluster.reconcile import SERVER_SERVICE
from registry.server.cluster.seed import seed_follower, seed_founder
from registry.state.backup.consul.importer import Destination
from registry.state.backup.dump import read_dump
from registry.state.catalog.records import CHECKS, NODES, SERVICES
from registry.state.freeze import freeze_of
from registry.state.indexes import state_index
from registry.values.catalog import PASSING, SERF_CHECK_ID
from registry.values.consul_report import ConsulReport

logger = logging.getLogger("registry.agent")

#: An operator creates an empty file with this prefix and a server's id, in our directory, to stop
#: waiting for that server.
_WITHOUT = "move-without-"
#: An operator creates this empty file in `data_dir` to accept that the move loses some data.
_ACCEPT = "move-despite-losses"
#: An operator creates this empty file to move although Consul's clients would not be served.
_NO_BRIDGE = "move-without-bridge"
_SCRATCH = "consul-copy-"

#: The move polls for other servers and for the operator's files. The pause between polls is a tenth
#: of the time since anything last changed, within these bounds.
_PAUSE_MIN_S, _PAUSE_MAX_S = 0.05, 1.0
#: If nothing changes for this long, also look for servers at addresses that are not in Consul's
#: log.
_SEARCH_AFTER_S = 1.0


def move_server(loaded: LoadedConfig, plugins: Plugins) -> None:
    """Convert this Consul server's data directory. Implements `ConsulImport.move_server`."""
    config = loaded.config
    source = Path(loaded.config.data_dir)
    try:
        program = _validated_program(loaded, plugins)
        with locked_log(source), ExitStack() as stack:
            own = prepare_data_directory(source)
            for abandoned in own.glob(f"{_SCRATCH}*"):
                remove_tree(abandoned)
            # Use a new directory: a Consul process left by a killed start may still work in the old
            # one.
            scratch = stack.enter_context(tempfile.TemporaryDirectory(prefix=_SCRATCH, dir=own))
            log = read_log(program, source, Path(scratch))
            former_cluster = _former_cluster(config, plugins, own, log)
            import_directory(source, own, loaded, plugins.check_types())
            for each in _warnings(config, plugins):
                logger.warning("%s", each.reason)
            if log is None:
                logger.warning("Consul's log is empty, so there is no state to move")
                _set_store_aside(own)
            else:
                _Move(config, plugins, own, log, stack).run(former_cluster)
            write_fence(source, MOVED)
            for decision in (*own.glob(f"{_WITHOUT}*"), source / _ACCEPT, source / _NO_BRIDGE):
                # Delete the operator's override files, so that they do not affect a later move.
                decision.unlink(missing_ok=True)
    except OSError as error:
        raise StorageError(error_text(error, source)) from error
    logger.info("moved from Consul; the way back is `registry to-consul`")


def preview_move(loaded: LoadedConfig, plugins: Plugins) -> list[KeyReport]:
    """Check whether `move_server` can work on this host. Consul may still be running."""
    config = loaded.config
    try:
        program = _validated_program(loaded, plugins)
    except (StorageError, OSError) as error:
        return [KeyReport(KeyStatus.FAILS, "data_dir", str(error), config.data_dir)]
    found = KeyReport(KeyStatus.WORKS, f"move of a Consul server in place, with {program}")
    return [each._replace(place=config.data_dir) for each in (found, *_warnings(config, plugins))]


def _validated_program(loaded: LoadedConfig, plugins: Plugins) -> str:
    config = loaded.config
    bridge = loaded.plugin_settings.get("consul-move")
    lacks_roots = getattr(bridge, "bridge", False) and not getattr(bridge, "client_ca_file", "")
    if lacks_roots and config.auto_encrypt.allow_tls and not is_fenced(Path(config.data_dir)):
        raise StorageError(
            "the clients' certificates from auto_encrypt would not be trusted. Nothing was "
            "changed. While Consul runs, save each RootCert of its /v1/connect/ca/roots in a file, "
            "and name that in plugins.settings.consul-move.client_ca_file"
        )
    if not plugins.storage_engine(config.engine_name).durable:
        raise StorageError(f"the storage engine {config.engine_name} would lose Consul's state")
    return find_program(Path(config.data_dir))


def _warnings(config: AgentConfig, plugins: Plugins) -> Iterator[KeyReport]:
    if config.retry_join_wan or _is_secondary(config) or _was_federated(config):
        reason = (
            "datacenters that still run Consul cannot be called, and get no changes of ACL "
            "policies from this one, even if some of their calls work"
        )
        yield KeyReport(KeyStatus.WARNING, "other datacenters", reason)
    if not _has_bridge(plugins):
        reason = (
            "if any client agent still runs Consul, it needs the plugin registry-consul-move "
            "here, with plugins.settings.consul-move.bridge = true"
        )
        yield KeyReport(KeyStatus.WARNING, "Consul's client agents", reason)


def _was_federated(config: AgentConfig) -> bool:
    """Whether Consul's WAN pool had other datacenters, which its configuration may not show."""
    try:
        text = Path(config.data_dir, "serf/remote.snapshot").read_text(errors="replace")
    except OSError:
        return False
    members, _ = replay(text.splitlines(), rejoin_after_leave=True)
    return any(not each.endswith(f".{config.datacenter}") for each in members.alive)


def _has_bridge(plugins: Plugins) -> bool:
    return any(each.for_connection() for each in plugins.server_protocols())


def _is_secondary(config: AgentConfig) -> bool:
    return config.primary_datacenter not in ("", config.datacenter)


def _losses(config: AgentConfig, report: ConsulReport) -> list[str]:
    losses = [f"{each.count} {each}" for each in report.skipped if each.is_loss]
    if config.acl.enabled and _is_secondary(config) and not config.acl.enable_token_replication:
        losses.append("all global tokens, for as long as the primary datacenter runs Consul")
    return losses


def _former_cluster(config: AgentConfig, plugins: Plugins, own: Path, log: ConsulLog | None) -> str:
    """Return the id of this server's cluster before it went back to Consul, or "".

    Raises `StorageError` if Consul was started without a hand-back, on a blank or outdated log.
    """
    if is_fenced(Path(config.data_dir)) or not (own / "store").exists():
        return ""
    with closing(open_store(config, own, plugins)) as store:
        found = stored_identity(store)
        freeze = freeze_of(store)
        # After a proper return to Consul, its log starts at the index where we froze writes.
        own_index = freeze.modify_index if freeze.is_on else state_index(store)
    if (log.position.index if log else 0) < own_index:
        raise StorageError(
            "Consul has run here without the state that this server had by then. Rename "
            f"{config.data_dir}/raft to keep that state, or {own / 'store'} to take Consul's"
        )
    return found.cluster_id if found else ""


def _set_store_aside(own: Path) -> None:
    set_aside(own, [own / "store", own / "raft"])


def _live_clients(dump: IO[bytes]) -> dict[str, str]:
    """Return the address of each live client agent, by name. Rewinds the dump."""
    addresses = {}
    alive = set()
    servers = set()
    for key, value in read_dump(chunks(dump)):
        if key.startswith(NODES.prefix):
            node = NODES.decode(value)
            addresses[node.node] = node.address
        elif key.startswith(CHECKS.prefix):
            check = CHECKS.decode(value)
            if (check.check_id, check.status) == (SERF_CHECK_ID, PASSING):
                alive.add(check.node)
        elif (
            key.startswith(SERVICES.prefix) and (it := SERVICES.decode(value)).id == SERVER_SERVICE
        ):
            servers.add(it.node)
    dump.seek(0)
    return {name: addresses[name] for name in (alive - servers) & addresses.keys()}


def _remember_members(file: Path, addresses: Mapping[str, str], gossip_port: int) -> None:
    """Add missing clients to the file of gossip members, assuming that they use our port.

    Consul buffers its file, so after a kill it may lack the clients that have joined last. A
    server that finds no client would take them all for gone, and end their sessions.
    """
    text = file.read_text(errors="replace") if file.exists() else ""
    known, _ = replay(text.splitlines(), rejoin_after_leave=False)
    lines = [
        f"alive: {name} {format_address((address, gossip_port))}\n"
        for name, address in sorted(addresses.items())
        if name not in known.alive and f"{name}{address}".isprintable()
    ]
    if lines:
        file.parent.mkdir(mode=0o700, exist_ok=True)
        file.write_text(text[: text.rfind("\n") + 1] + "".join(lines))


class _Move:
    def __init__(
        self, config: AgentConfig, plugins: Plugins, own: Path, log: ConsulLog, stack: ExitStack
    ) -> None:
        self._config = config
        self._plugins = plugins
        self._own = own
        self._log = log
        self._source = Path(config.data_dir)
        self._stack = stack
        self._dump: IO[bytes] | None = None
        self._offer = rules.Offer(
            server_id=identity.node_id(own, config.node_id),
            address=format_address((config.advertise_addr, config.ports.server)),
            position=log.position,
            servers=log.servers,
            is_fenced=is_fenced(self._source),
        )

    def run(self, former_cluster: str) -> None:
        """Wait for the other servers, and create this server's store."""
        position = self._log.position
        server_id = self._offer.server_id
        text = "read Consul's log: term=%d index=%d servers=%d"
        logger.info(text, position.term, position.index, len(self._log.servers))
        self._validate_id()
        step = asyncio.run(self._agree(former_cluster))
        self._fence()
        _set_store_aside(self._own)
        with closing(open_store(self._config, self._own, self._plugins)) as store:
            if isinstance(step, rules.Found):
                clients = _live_clients(self._converted())
                _remember_members(self._own / MEMBERS_FILE, clients, self._config.ports.serf_lan)
                seed_founder(store, server_id, step.servers, self._converted())
            else:
                seed_follower(store, ServerIdentity(server_id, step.cluster_id), step.servers)

    def _validate_id(self) -> None:
        own = self._offer
        if any(each.id == each.address for each in own.servers):
            raise StorageError(
                "Consul's log has servers without ids: first run Consul with raft_protocol = 3 on "
                "all servers"
            )
        listed = [each.id for each in own.servers if each.address == own.address]
        if listed and all(each.id != own.server_id for each in own.servers):
            raise StorageError(
                f"Consul's log has the id {listed[0]} for {own.address}, but this server has "
                f"{own.server_id}; start it with -node-id={listed[0]}"
            )

    async def _agree(self, former_cluster: str) -> rules.Found | rules.Follow:
        meeting = LogExchange(self._config, self._own, lambda: self._offer)
        answers: Mapping[str, rules.Answer] = {}
        sought: set[str] = set()
        logged = ""
        news_at = time.monotonic()
        async with meeting.answering():
            while True:
                lost = {p.name.removeprefix(_WITHOUT) for p in self._own.glob(f"{_WITHOUT}*")}
                answers = await meeting.ask(self._addresses(answers, sought))
                step = rules.next_step(self._offer, answers, lost, former_cluster)
                if isinstance(step, rules.Found | rules.Follow):
                    return step
                if isinstance(step, rules.Fence):
                    if step.is_founder:
                        await asyncio.to_thread(self._converted)
                    await asyncio.to_thread(self._fence)
                    continue
                if (reason := self._reason(step)) != logged:
                    logger.info("waiting to move: %s", reason)
                    logged = reason
                    news_at = time.monotonic()
                quiet_s = time.monotonic() - news_at
                if isinstance(step, rules.Missing) and quiet_s > _SEARCH_AFTER_S:
                    sought = await meeting.configured_addresses()
                await asyncio.sleep(min(_PAUSE_MAX_S, max(_PAUSE_MIN_S, quiet_s / 10)))

    def _addresses(self, answers: Mapping[str, rules.Answer], sought: set[str]) -> set[str]:
        offers = rules.related_offers(self._offer, answers)
        listed = (each for offer in offers.values() for each in offer.servers)
        addresses = {offers.get(each.id, each).address for each in listed}
        return (addresses | sought) - {self._offer.address}

    def _reason(self, step: Wait | rules.Missing) -> str:
        if isinstance(step, Wait):
            return step.reason
        servers = ", ".join(f"{each.address} ({why})" for each, why in step.servers.items())
        if self._offer.is_fenced:
            text = f"the registry must start on {servers}"
        else:
            text = f"replace Consul also on {servers}, or stop this agent and start Consul again"
        files = " or ".join(f"{self._own / _WITHOUT}{each.id}" for each in step.servers)
        return f"{text}. If a server is lost for good, create its file on all others: {files}"

    def _fence(self) -> None:
        if not self._offer.is_fenced:
            write_fence(self._source, MOVING)
            self._offer = replace(self._offer, is_fenced=True)
            logger.info("Consul can no longer start in this directory")

    def _converted(self) -> IO[bytes]:
        """Return the dump of Consul's state. Raises `StorageError` if a record is refused."""
        if self._dump is None:
            to = Destination(self._config.datacenter, self._plugins.login_types, asyncio.run)
            with self._log.state.open("rb") as state:
                dump, report = convert(
                    state, {"Index": self._log.position.index}, to, Unthrottled()
                )
            self._stack.enter_context(dump)
            self._validate_state(dump, report)
            log_losses(report)
            self._dump = dump
        return self._dump

    def _validate_state(self, dump: IO[bytes], report: ConsulReport) -> None:
        if report.refused:
            raise StorageError(
                f"Consul's state cannot be moved: {report.refused[0]}. Its data is unchanged: "
                "start Consul again on all servers, and change or delete the records that "
                "`registry from-consul check` lists"
            )
        if (losses := _losses(self._config, report)) and not (self._source / _ACCEPT).exists():
            raise StorageError(
                f"the move would lose {'; '.join(losses)}. Start Consul again on all servers, "
                f"or run `touch {self._source / _ACCEPT}` and start this agent again"
            )
        has_chosen = _has_bridge(self._plugins) or (self._source / _NO_BRIDGE).exists()
        if not has_chosen and (clients := _live_clients(dump)):
            raise StorageError(
                f"Consul's client agents, such as {min(clients)}, would be cut off. Install "
                "registry-consul-move, and start each server with "
                "-hcl='plugins { settings { consul-move { bridge = true } } }'. If no client "
                f"runs Consul any more, run `touch {self._source / _NO_BRIDGE}` instead"
            )
