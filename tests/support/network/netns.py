"""Nodes with their own network stacks, real addresses, and cables that tests can cut or impair.

    node 1                hub                          node 2
    cable1 10.83.0.1 ──── port1  relay process  port2 ──── cable2 10.83.0.2

Each node is a network namespace with one end of a veth pair. The other ends are in a namespace of
their own, where only the relay (`frame_relay`) reads them. So the host's network is not affected,
two networks can use the same addresses, and agents can use their default ports.

The relay replaces a bridge. A bridge with netem rules was rejected: many kernels lack that qdisc,
and filtering by sender and receiver would also need a firewall. The relay needs only raw sockets,
handles cuts, delays and losses in the same way, and is repeatable by its seed. It forwards about
ten thousand frames a second: enough for heartbeats, gossip and light loads only.

Names of namespaces contain the process id. So parallel test workers do not collide, and the next
run deletes what a killed run left behind.
"""

import itertools
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from types import TracebackType

import msgspec

import support
from registry.client import Client, Settings
from registry.testing.agent_cluster import AgentCluster, Host
from registry.testing.process import PORT_NAMES
from support.network.frame_relay import Counts, Link, Rule, mac_address

#: The default ports of the agent, in the order of `PORT_NAMES`.
DEFAULT_PORTS = dict(zip(PORT_NAMES, (8500, 8600, 8301, 8302, 8300), strict=True))

CUT = Link(loss=1.0)
_PERFECT = Link()

#: Prints the seconds until the given host refuses a connection.
_ROUND_TRIP = """
import socket, sys, time
began_s = time.monotonic()
try:
    socket.create_connection((sys.argv[1], 9), 30)
except ConnectionRefusedError:
    print(time.monotonic() - began_s)
"""

_PREFIX = "registry-test"
_networks = itertools.count(1)


def unavailable_reason() -> str:
    """Return why such a network cannot be created on this machine, or "" if it can."""
    if sys.platform != "linux":
        return "network namespaces are Linux's"
    if os.geteuid() != 0:
        return "network namespaces need root"
    if shutil.which("ip") is None:
        return "no `ip` program (Debian package iproute2)"
    try:
        with ExitStack() as stack:
            name = f"{_PREFIX}-{os.getpid()}-trial"
            _add_namespace(name, stack)
            run_ip("link", "add", "port", "type", "veth", "peer", "name", "cable", within=name)
    except RuntimeError as error:
        return f"network namespaces are refused: {error}"
    return ""


class NamespaceNetwork:
    """`count` nodes that can all reach each other, while the context is active.

    Nodes are identified by their addresses; `hosts` has what an agent needs to run on a node.
    Changes to the cables are in effect when the method returns. A link that is neither cut nor
    impaired behaves like `healthy`.
    """

    def __init__(self, count: int, *, seed: int, healthy: Link = _PERFECT) -> None:
        self._name = f"{_PREFIX}-{os.getpid()}-{next(_networks)}"
        self._seed = seed
        self._healthy = healthy
        self.addresses = [f"10.83.0.{number}" for number in range(1, count + 1)]
        self.hosts = [
            Host(
                address, DEFAULT_PORTS, prefix=("ip", "netns", "exec", self._namespace_of(address))
            )
            for address in self.addresses
        ]
        self._links: dict[tuple[str, str], Link] = {}
        self._relay: subprocess.Popen[bytes] | None = None
        self._cleanup = ExitStack()

    def cluster(
        self,
        root: Path,
        *,
        clients: int,
        config: Mapping[str, object] | None = None,
        server_arguments: Sequence[str] = (),
    ) -> AgentCluster:
        """Prepare agents on all nodes, `clients` of them client agents, without starting them.

        They serve HTTP on unix sockets, which tests can reach from outside even if all cables are
        cut.
        """
        sockets = self._cleanup.enter_context(TemporaryDirectory(prefix="registry-"))
        servers = len(self.hosts) - clients
        cluster = AgentCluster(
            root,
            servers=servers,
            clients=clients,
            config=config,
            hosts=self.hosts,
            server_arguments=server_arguments,
        )
        for agent in cluster.agents:
            # In the data directory, the path could exceed the length limit of a socket.
            address = f"unix://{sockets}/{agent.name}"
            agent.write_config("20-http.json", {"addresses": {"http": address}})
            agent.client = Client(Settings(address=address))
        return cluster

    # The cables

    def heal(self) -> Counts:
        """Restore all links."""
        self._links.clear()
        return self._apply()

    def impair(self, link: Link) -> Counts:
        """Apply `link` to all links, in both directions."""
        self._links = dict.fromkeys(itertools.permutations(self.addresses, 2), link)
        return self._apply()

    def partition(self, *groups: Collection[str]) -> Counts:
        """Cut all links between different groups. Nodes in no group keep all their links."""
        for one, other in itertools.permutations(groups, 2):
            self._links |= dict.fromkeys(itertools.product(one, other), CUT)
        return self._apply()

    def isolate(self, node: str) -> Counts:
        """Cut a node off from all others."""
        return self.partition([node], [each for each in self.addresses if each != node])

    def cut(self, sender: str, receivers: Iterable[str]) -> Counts:
        """Cut one direction: `sender` still gets frames, but the receivers get none from it."""
        self._links |= {(sender, receiver): CUT for receiver in receivers}
        return self._apply()

    def counts(self) -> Counts:
        return self._apply()

    def round_trip_s(self, sender: str, receiver: str) -> float:
        """Measure a round trip. The receiver's kernel answers, so no agent needs to run there."""
        command = ["netns", "exec", self._namespace_of(sender), sys.executable, "-c", _ROUND_TRIP]
        return float(run_ip(*command, receiver))

    def move(self, address: str) -> str:
        """Give a node its other address, and return it: 10.83.0.1 and 10.83.0.101 alternate."""
        number = _number_of(address)
        new = f"10.83.0.{(int(address.rpartition('.')[2]) + 100) % 200}"
        node = self._namespace_of(address)
        for verb, each in (("delete", address), ("add", new)):
            run_ip("address", verb, f"{each}/24", "dev", f"cable{number}", within=node)
        self.addresses[number - 1] = new
        self.hosts[number - 1] = replace(self.hosts[number - 1], address=new)
        return new

    def _apply(self) -> Counts:
        pairs = itertools.permutations(map(_number_of, self.addresses), 2)
        links = dict.fromkeys(pairs, self._healthy)
        for (sender, receiver), link in self._links.items():
            links[_number_of(sender), _number_of(receiver)] = link
        rules = [Rule(*pair, link) for pair, link in links.items()]
        assert self._relay is not None, "enter the network first"
        assert self._relay.stdin is not None
        self._relay.stdin.write(msgspec.json.encode(rules) + b"\n")
        self._relay.stdin.flush()
        return self._relay_answer()

    def _relay_answer(self) -> Counts:
        assert self._relay is not None
        assert self._relay.stdout is not None
        if not (line := self._relay.stdout.readline()):
            raise RuntimeError(f"the relay ended with status {self._relay.wait()}")
        return msgspec.json.decode(line, type=Counts)

    # Lifecycle

    def __enter__(self) -> NamespaceNetwork:
        _delete_leftovers()
        try:
            self._build()
        except BaseException:
            self._cleanup.close()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._cleanup.close()

    def _build(self) -> None:
        hub = f"{self._name}-hub"
        _add_namespace(hub, self._cleanup)
        numbers = range(1, len(self.addresses) + 1)
        for number in numbers:
            port = f"port{number}"
            cable = f"cable{number}"
            run_ip("link", "add", port, "type", "veth", "peer", "name", cable, within=hub)
            run_ip("link", "set", port, "addrgenmode", "none", "up", within=hub)
        self._relay = self._start_relay(hub)
        self._relay_answer()
        self._apply()
        for number, address in zip(numbers, self.addresses, strict=True):
            node = self._namespace_of(address)
            cable = f"cable{number}"
            _add_namespace(node, self._cleanup)
            run_ip("link", "set", cable, "netns", node, within=hub)
            mac = mac_address(number).hex(":")
            run_ip("link", "set", cable, "address", mac, "addrgenmode", "none", within=node)
            run_ip("address", "add", f"{address}/24", "dev", cable, within=node)
            for device in ("lo", cable):
                run_ip("link", "set", device, "up", within=node)

    def _start_relay(self, hub: str) -> subprocess.Popen[bytes]:
        command = [*("ip", "netns", "exec", hub)]
        command += [sys.executable, "-m", "support.network.frame_relay"]
        command += [f"--nodes={len(self.addresses)}", f"--seed={self._seed}"]
        relay = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=support.DIRECTORY
        )
        self._cleanup.callback(_end, relay)
        return relay

    def _namespace_of(self, address: str) -> str:
        return f"{self._name}-{_number_of(address)}"


def _number_of(address: str) -> int:
    return int(address.rpartition(".")[2]) % 100


def _end(relay: subprocess.Popen[bytes]) -> None:
    relay.kill()
    relay.communicate()


def _add_namespace(name: str, cleanup: ExitStack) -> None:
    run_ip("netns", "add", name)
    cleanup.callback(_delete_namespace, name)


def _delete_namespace(name: str) -> None:
    """Delete a namespace; its devices disappear when its last process has exited."""
    with suppress(RuntimeError):  # already deleted
        run_ip("netns", "delete", name)


def _delete_leftovers() -> None:
    """Delete the namespaces that killed runs left behind."""
    for name in run_ip("netns", "list").split():
        owner = re.match(rf"{_PREFIX}-(\d+)-", name)
        if owner and not Path("/proc", owner[1]).exists():
            _delete_namespace(name)


def run_ip(*words: str, within: str = "") -> str:
    """Run `ip`, in a namespace if given, and return its output.

    Raises `RuntimeError` if it fails.
    """
    where: Sequence[str] = ("-n", within) if within else ()
    done = subprocess.run(["ip", *where, *words], capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"ip {' '.join(words)}: {done.stderr.strip()}")
    return done.stdout
