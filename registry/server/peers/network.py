"""The network of one server: the RPC listener and the connections to other servers."""

import asyncio
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from registry.errors import ConfigError
from registry.membership.addresses import format_address
from registry.rpc.other_protocols import FindProtocol
from registry.rpc.pool import Pool, RpcPoolSettings, hello_error
from registry.rpc.server import RpcServer
from registry.rpc.settings import RpcServerSettings
from registry.rpc.stream import Hello
from registry.server.peers import peer_authenticator, raft_transport
from registry.server.peers.addresses import AddressBook
from registry.server.peers.fair_calls import classify
from registry.server.peers.members import server_of
from registry.server.peers.peer_authenticator import PeerAuthenticator
from registry.server.peers.raft_transport import IsForeign, RpcTransport, wrong_server
from registry.state.level import announced_level
from registry.values.members import Member, MemberStatus
from registry.values.telemetry.publisher import Publisher
from registry.values.telemetry.recorder import Recorder

#: The longest pause between attempts to reach a Raft peer. After a partition, a server is cut off
#: until it is dialled again, even if gossip never missed it. There are few peers, so frequent
#: attempts cost almost nothing.
RAFT_BACKOFF_MAX_S = 2.0


class NetworkSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Where a server listens and how it identifies itself. Peers dial the IP `advertise_host`."""

    datacenter: str
    node_name: str
    server_id: str
    bind_host: str
    port: int
    advertise_host: str
    rpc: RpcServerSettings = msgspec.field(default_factory=RpcServerSettings)
    pool: RpcPoolSettings = msgspec.field(default_factory=RpcPoolSettings)


class ServerNetwork:
    """The RPC listener, the request pool and the Raft transport of one server.

    Created before consensus, which uses its transport. Call `bind`, then `run`, which owns all
    tasks.
    """

    def __init__(
        self,
        settings: NetworkSettings,
        recorder: Recorder,
        find_protocol: FindProtocol = lambda first_byte: None,
        stored_name: Callable[[str], str] = str,
        is_foreign: IsForeign | None = None,
    ) -> None:
        self.settings = settings
        self.hello = Hello(
            datacenter=settings.datacenter,
            node=settings.node_name,
            server_id=settings.server_id,
            address=format_address((settings.advertise_host, settings.port)),
            feature_level=announced_level(),
        )
        self.addresses = AddressBook(settings.datacenter, stored_name)
        self.addresses.changes.subscribe(self._address_changed)
        #: For requests to other servers. Raft has its own connections.
        self.pool = Pool(self.hello, settings.pool)
        raft_settings = replace(settings.pool, backoff_max_s=RAFT_BACKOFF_MAX_S)
        self.transport = RpcTransport(self.hello, self.addresses, raft_settings, is_foreign)
        self._authenticator = PeerAuthenticator(settings.server_id, self.addresses, self.pool)
        #: Publishes the greeting of each caller, even if the caller is then refused.
        self.hellos = Publisher[Hello]()
        self.rpc = RpcServer(
            self.hello,
            recorder,
            hello_error=self._hello_error,
            identify=self._identify,
            classify=classify,
            find_protocol=find_protocol,
            settings=settings.rpc,
        )
        self.rpc.serve(
            {peer_authenticator.METHOD: self.transport.nonces.vouch},
            {raft_transport.METHOD: self.transport.receive_notice},
        )

    def bind(self) -> None:
        """Open the port. Raises `ConfigError` if another program uses it."""
        try:
            self.rpc.bind(self.settings.bind_host, self.settings.port)
        except ConfigError as error:
            raise ConfigError(
                f"{error.reason}; another program has the port: stop it, or choose one with "
                "-server-port",
                field="ports.server",
            ) from error

    async def run(self) -> None:
        """Serve until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.pool.run(), name="rpc-pool")
            group.create_task(self.transport.run(), name="raft-transport")
            group.create_task(self.rpc.run(), name="rpc-server")

    def member_changed(self, member: Member) -> None:
        """Update addresses after a member has changed. Reconnect at once if it is alive."""
        self.addresses.member_changed(member)
        server = server_of(member)
        if server is not None and member.status is MemberStatus.ALIVE:
            self.pool.revive(server.rpc_address)
            self.transport.revive(server.id)

    def enter_cluster(self, cluster: str) -> None:
        """Refuse the agents of other clusters from now on."""
        if cluster != self.pool.cluster:
            self.pool.cluster = cluster
            self.rpc.check_hellos_again()

    def _hello_error(self, hello: Hello) -> str:
        self.hellos.publish(hello)
        return hello_error(msgspec.structs.replace(self.hello, cluster=self.pool.cluster), hello)

    def _address_changed(self, server_id: str) -> None:
        self.transport.address_changed(server_id)
        self._authenticator.addresses_changed()

    async def _identify(self, hello: Hello, host: str) -> str:
        if hello.meant not in ("", self.hello.server_id):
            return wrong_server(self.hello)
        reason = await self._authenticator.identify(hello, host)
        if not reason:
            self.transport.revive(hello.server_id)  # the caller is evidently up, so dial it now
        return reason
