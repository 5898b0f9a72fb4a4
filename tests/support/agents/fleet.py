"""Three servers and many client agents with services, checks and a watch, as real processes."""

import socket
import threading
from base64 import b64encode
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from registry.client import AgentUnreachable, ApiError
from registry.testing.agent_cluster import AgentCluster, loopback_address
from registry.testing.process import AgentProcess, wait_until

OLD_KEY, NEW_KEY = (b64encode(letter * 32).decode() for letter in (b"o", b"n"))
SERVICES = ("web", "exporter")

#: How long anything may take. All agents share one machine.
PATIENCE_S = 180

#: More agents that start at once would take the CPU from the running agents.
_STARTING_MAX = 4


class Fleet(AgentCluster):
    """A cluster with a gossip key and the default timing of Raft."""

    def __init__(self, root: Path, *, clients: int) -> None:
        config = {
            "encrypt": OLD_KEY,
            "enable_local_script_checks": True,
            "performance": {"raft_multiplier": 5},
        }
        super().__init__(root, clients=clients, config=config)
        self.logs = [agent.log_path for agent in self.agents]
        #: The target of all TCP checks.
        self._listener = socket.create_server((loopback_address(), 0), backlog=1024)
        threading.Thread(target=self._accept, daemon=True).start()
        for client in self.clients:
            self.define_services(client, tag="first")
            handler = ["sh", "-c", 'cat > "$0"', str(client.root / "handled")]
            watch = {"type": "key", "key": "news", "args": handler}
            client.write_config("watch.json", {"watches": [watch]})

    def _accept(self) -> None:
        with self._listener, suppress(OSError):  # `kill` has shut the listener down
            while True:
                self._listener.accept()[0].close()

    def define_services(self, client: AgentProcess, *, tag: str) -> None:
        host, port = self._listener.getsockname()
        checks: tuple[dict[str, object], ...] = ({"args": ["true"]}, {"tcp": f"{host}:{port}"})
        services = [
            {"name": name, "port": port, "tags": [tag], "check": {**check, "interval": "10s"}}
            for name, check in zip(SERVICES, checks, strict=True)
        ]
        client.write_config("services.json", {"services": services})

    def start(self, *, wait: bool = True) -> Fleet:
        """Start the agents that are not running, and wait until all instances pass."""
        stopped = [agent for agent in self.agents if not agent.is_running]
        for first in range(0, len(stopped), _STARTING_MAX):
            group = [each.start(wait=False) for each in stopped[first : first + _STARTING_MAX]]
            for agent in group:
                wait_until(agent.is_ready, agent.log_tail, seconds=PATIENCE_S)
        super().start(wait=wait)
        self.wait_for_instances(self.clients)
        return self

    def kill(self) -> None:
        super().kill()
        self._listener.shutdown(socket.SHUT_RDWR)

    # -- discovery ---------------------------------------------------------------------------

    def _passing(self, **filters: str) -> set[tuple[str, str]] | None:
        """Return the passing instances as a client agent lists them, or None if it fails."""
        ask, parameters = self.clients[0].client.get, {"passing": True, "stale": True, **filters}
        with suppress(AgentUnreachable, ApiError):
            return {
                (each["Node"]["Node"], service)
                for service in SERVICES
                for each in ask(f"/v1/health/service/{service}", parameters).json()
            }
        return None

    def wait_for_instances(self, clients: Sequence[AgentProcess], **filters: str) -> None:
        """Wait until discovery has exactly the instances of these clients."""
        wanted = _instances_of(clients)
        wait_until(lambda: self._passing(**filters) == wanted, "the instances", seconds=PATIENCE_S)

    @contextmanager
    def keeping(self, *, but: Sequence[AgentProcess] = ()) -> Iterator[None]:
        """Fail if an answer of discovery lacks an instance meanwhile, except on the nodes `but`."""
        has_ended = threading.Event()

        def ask() -> list[set[tuple[str, str]] | None]:
            answers = [self._passing()]
            while not has_ended.wait(0.2):
                answers.append(self._passing())
            return [*answers, self._passing()]

        with ThreadPoolExecutor(1) as thread:
            asking = thread.submit(ask)
            try:
                yield
            finally:
                has_ended.set()
        answers, wanted = asking.result(), _instances_of(self.clients) - _instances_of(but)
        assert answers[-1] is not None, "discovery does not answer"
        vanished = {lost for each in answers if each is not None for lost in wanted - each}
        assert not vanished, f"running instances vanished: {sorted(vanished)}"

    # -- watches -----------------------------------------------------------------------------

    def spread(self, value: str) -> None:
        """Write the watched key, and wait until each running client's handler has the value."""
        self.leader(seconds=PATIENCE_S).client.put("/v1/kv/news", body=value.encode())
        self.wait_for_handlers(value)

    def wait_for_handlers(self, value: str) -> None:
        encoded = f'"{b64encode(value.encode()).decode()}"'
        files = [each.root / "handled" for each in self.clients if each.is_running]

        def behind() -> list[Path]:
            return [each for each in files if not each.exists() or encoded not in each.read_text()]

        wait_until(lambda: not behind(), lambda: f"{value!r} in {behind()}", seconds=PATIENCE_S)

    # -- the servers -------------------------------------------------------------------------

    def commit_index(self) -> int:
        statistics = self.leader().client.get("/v1/agent/self").json()["Stats"]
        return int(statistics["raft"]["commit_index"])

    def has_all_coordinates(self) -> bool:
        return len(self.leader().client.get("/v1/coordinate/nodes").json()) == len(self.agents)


def _instances_of(clients: Sequence[AgentProcess]) -> set[tuple[str, str]]:
    return {(client.name, service) for client in clients for service in SERVICES}
