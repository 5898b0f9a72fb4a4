"""Opens the connections of health checks and watch handlers: names, addresses and TLS."""

import asyncio
import errno
import os
import socket
import ssl
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import chain, zip_longest

import msgspec

from registry.agent.outbound.check_tls import accept_dated_servers, load_system_authorities
from registry.agent.outbound.networks import AllowedNetworks
from registry.agent.outbound.overload import own_time, raise_if_exhausted, raise_if_out_of_files
from registry.config.tls import issued_file, load_authorities
from registry.config.values import AgentConfig
from registry.errors import Overloaded
from registry.runtime.network_defaults import load_certificate, new_context, trusting_context
from registry.runtime.tasks import is_set_within, shielded

#: Most concurrent DNS lookups. Each takes a thread, which cannot be interrupted.
LOOKUPS_MAX = 32
#: The next address of a name is tried after this time without an answer (RFC 8305, section 5).
NEXT_ADDRESS_S = 0.25


class ClientTls(msgspec.Struct, frozen=True):
    """The files of the agent's certificate, for `enable_agent_tls_for_checks`; "" = not set."""

    ca_file: str = ""
    ca_path: str = ""
    cert_file: str = ""
    key_file: str = ""
    is_issued: bool = False  # from `auto_encrypt`, so `cert_file` may not exist yet

    def load_certificate(self, context: ssl.SSLContext) -> None:
        if self.cert_file and (not self.is_issued or os.path.exists(self.cert_file)):
            load_certificate(context, self.cert_file, self.key_file)


def client_tls(config: AgentConfig) -> ClientTls | None:
    """Return the TLS files for checks, if enabled. As in Consul, they are the files for RPC."""
    if not config.enable_agent_tls_for_checks:
        return None
    rpc = config.tls.internal_rpc
    if config.auto_encrypt.tls:
        return ClientTls(rpc.ca_file, rpc.ca_path, str(issued_file(config)), is_issued=True)
    return ClientTls(rpc.ca_file, rpc.ca_path, rpc.cert_file, rpc.key_file)


class Dialer:
    """Opens connections. Its methods raise `Overloaded` if this machine lacks files or ports.

    Waits for the agent's own threads do not count for the caller's `TargetTimeout`.
    """

    def __init__(
        self, tls: ClientTls | None = None, networks: AllowedNetworks | None = None
    ) -> None:
        """If `networks` is given, connecting to a host outside these networks raises `Rejected`."""
        self.tls = tls
        self.networks = networks
        self._contexts: dict[tuple[bool, str, bool], ssl.SSLContext] = {}
        self._making = asyncio.Lock()
        # DNS lookups get their own threads. With the event loop's `getaddrinfo`, two hanging
        # lookups would block all others.
        self._threads = ThreadPoolExecutor(LOOKUPS_MAX, "lookup")
        self._free_threads = asyncio.Semaphore(LOOKUPS_MAX)
        self._lookups: dict[str, asyncio.Future[list[str]]] = {}

    def configure(self, tls: ClientTls | None) -> None:
        """Use these TLS files for new connections. The files are read again."""
        self.tls = tls
        self._contexts = {}

    def close(self) -> None:
        """Shut down the threads for DNS lookups, without waiting for them."""
        self._threads.shutdown(wait=False)

    async def connect[P: asyncio.Protocol](
        self,
        protocol: Callable[[], P],
        host: str,
        port: int,
        tls: ssl.SSLContext | None = None,
        server_name: str = "",
    ) -> tuple[asyncio.Transport, P]:
        """Open a TCP connection. Raises `OSError`, or `ValueError` for an invalid name."""
        loop = asyncio.get_running_loop()
        addresses = await self.resolve(host)
        name = tls_name(server_name or host) if tls else None
        if len(addresses) > 1:
            sock = await _connect_to_any(addresses, port)
            return await loop.create_connection(protocol, sock=sock, ssl=tls, server_hostname=name)
        try:
            return await loop.create_connection(
                protocol, addresses[0], port, ssl=tls, server_hostname=name
            )
        except OSError as error:
            _raise_if_own(error, addresses[0])
            raise

    async def resolve(self, host: str) -> list[str]:
        """Return the IP addresses of a host. Concurrent calls for one name share a lookup."""
        addresses = await self._all_addresses(host)
        return self.networks.among(addresses) if self.networks else addresses

    async def _all_addresses(self, host: str) -> list[str]:
        with suppress(OSError):
            socket.inet_pton(family_of(host), host)
            return [host]
        if host not in self._lookups:
            with own_time():
                await self._free_threads.acquire()
            self._begin_lookup(host)
        return await shielded(self._lookups[host])

    def _begin_lookup(self, host: str) -> None:
        def end(_: object) -> None:
            del self._lookups[host]
            self._free_threads.release()

        if host in self._lookups:  # another caller has started this lookup while we waited
            self._free_threads.release()
            return
        try:
            lookup = asyncio.get_running_loop().run_in_executor(self._threads, _look_up, host)
        except RuntimeError as error:  # no thread can be started
            self._free_threads.release()
            raise Overloaded(str(error)) from error
        self._lookups[host] = lookup
        lookup.add_done_callback(end)

    async def tls_context(
        self, *, verify: bool, protocol: str = "", is_check: bool = False
    ) -> ssl.SSLContext:
        """Return a shared TLS context that negotiates `protocol` (ALPN).

        The first call reads the certificates in a thread, which takes tens of milliseconds.
        """
        key = verify, protocol, is_check
        if key in self._contexts:
            return self._contexts[key]
        with own_time():
            async with self._making:
                contexts = self._contexts  # `configure` may replace the dict during the wait
                if key not in contexts:
                    # Without a free file descriptor, OpenSSL would silently load no authorities.
                    raise_if_out_of_files()
                    context = await asyncio.to_thread(self._ssl_context, verify, is_check)
                    if protocol:
                        context.set_alpn_protocols([protocol])
                    contexts[key] = context
                return contexts[key]

    def _ssl_context(self, verify: bool, is_check: bool) -> ssl.SSLContext:
        tls = self.tls or ClientTls()
        if tls.ca_file or tls.ca_path:
            context = new_context()
            load_authorities(context, tls.ca_file)
            load_authorities(context, tls.ca_path)
        else:
            context = trusting_context()
            if is_check and verify:
                load_system_authorities(context)
        tls.load_certificate(context)
        if not verify:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        if is_check:
            accept_dated_servers(context)
        return context


def tls_name(host: str) -> str:
    """Return a host as certificates name it: without a final dot or the zone of an IPv6 address."""
    return host.partition("%")[0].removesuffix(".") or host or "localhost"


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _look_up(host: str) -> list[str]:
    """Resolve a host. Return its addresses, the best first, alternating IPv4 and IPv6. Blocks."""
    try:
        found = socket.getaddrinfo(host or None, 0, type=socket.SOCK_STREAM)
    except OSError as error:
        raise_if_exhausted(error)
        # Without a free file descriptor, the C library wrongly reports an unknown name.
        raise_if_out_of_files()
        raise
    by_family: dict[int, list[str]] = {}
    for family, *_, address in found:
        text, _ = socket.getnameinfo(address[:4], socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)
        by_family.setdefault(family, []).append(text)  # with the zone of an IPv6 address
    return list(dict.fromkeys(filter(None, chain(*zip_longest(*by_family.values())))))


async def _connect_to_any(addresses: list[str], port: int) -> socket.socket:
    """Return the first connection that succeeds, or raise the error of the first address."""
    connected: list[socket.socket] = []
    errors: dict[str, Exception] = {}
    has_ended = asyncio.Event()

    async def attempt(address: str) -> None:
        try:
            connected.append(await _connect_to(address, port))
        except (OSError, Overloaded) as error:
            errors[address] = error
        has_ended.set()

    try:
        async with asyncio.TaskGroup() as group:
            untried = addresses[::-1]
            attempts = []
            while not connected and len(errors) < len(addresses):
                if untried:
                    attempts.append(group.create_task(attempt(untried.pop())))
                await is_set_within(has_ended, NEXT_ADDRESS_S if untried else None)
                has_ended.clear()
            for each in attempts:
                each.cancel()
        if connected:
            return connected.pop(0)
    finally:
        for sock in connected:
            sock.close()
    own = (error for error in errors.values() if isinstance(error, Overloaded))
    raise next(own, errors[addresses[0]])


async def _connect_to(address: str, port: int) -> socket.socket:
    try:
        sock = socket.socket(family_of(address))
        try:
            sock.setblocking(False)
            await asyncio.get_running_loop().sock_connect(sock, (address, port))
        except BaseException:
            sock.close()
            raise
    except OSError as error:
        _raise_if_own(error, address)
        raise
    return sock


def _raise_if_own(error: OSError, address: str) -> None:
    """Raise `Overloaded` if this machine is the reason why a connection has failed."""
    raise_if_exhausted(error)
    if error.errno == errno.EADDRNOTAVAIL:
        # This error means that the local ports have run out, or that no local address fits, as for
        # `::1` without IPv6. To tell which, connect a UDP socket: it sends nothing, and fails only
        # in the second case.
        with suppress(OSError), socket.socket(family_of(address), socket.SOCK_DGRAM) as sock:
            sock.connect((address, 9))
            raise Overloaded("no local port is free") from error


def os_error_text(error: OSError) -> str:
    """Return the operating system's text for the error."""
    return os.strerror(error.errno).lower() if error.errno else str(error) or "EOF"
