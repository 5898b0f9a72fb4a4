"""Run PostgreSQL, and three servers that keep their log in it, with one command.

    pip install ./plugins/registry-postgres
    python examples/postgres/cluster.py

PostgreSQL must be installed. The example starts its own instance on a free port, and leaves any
other one alone. The servers have the addresses 127.0.0.21 to 127.0.0.23 with the usual ports.
macOS has only 127.0.0.1, so there the servers differ in their ports. Ctrl-C stops everything.
A start with the same `--data-dir` continues with the same data.
"""

import argparse
import json
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from registry.client import Client, Settings
from registry.errors import RegistryError
from registry.testing import has_many_loopback_addresses

try:
    from registry_postgres.testing import LocalPostgres, missing
except ModuleNotFoundError:
    sys.exit("the plugin is not installed: pip install ./plugins/registry-postgres")

SHARE_ADDRESS = not has_many_loopback_addresses()
ADDRESSES = {
    f"node{number}": "127.0.0.1" if SHARE_ADDRESS else f"127.0.0.2{number}" for number in (1, 2, 3)
}
PORTS = {"server": 8300, "serf-lan": 8301, "serf-wan": 8302, "http": 8500, "dns": 8600}
START_SECONDS_MAX = 60.0


def port(name: str, kind: str) -> int:
    offset = 10 * list(ADDRESSES).index(name) if SHARE_ADDRESS else 0
    return PORTS[kind] + offset


def write_config(path: Path, url: str) -> None:
    """Only the first two keys differ from a cluster on Raft."""
    config = {
        "log_engine": "postgres",
        "plugins": {"settings": {"postgres": {"url": url}}},
        "server": True,
        "bootstrap_expect": len(ADDRESSES),
        "retry_join": [
            f"{address}:{port(name, 'serf-lan')}" for name, address in ADDRESSES.items()
        ],
        "retry_interval": "1s",
        "performance": {"raft_multiplier": 1},
        "ui_config": {"enabled": True},
    }
    path.touch(0o600)  # the URL has the password
    path.write_text(json.dumps(config, indent=2))


@contextmanager
def server(name: str, data_dir: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run one server. It stops without leaving the cluster."""
    command = [
        *(sys.executable, "-m", "registry", "agent"),
        f"-node={name}",
        f"-bind={ADDRESSES[name]}",
        f"-client={ADDRESSES[name]}",
        *(f"-{kind}-port={port(name, kind)}" for kind in PORTS),
        f"-data-dir={data_dir / name}",
        f"-config-file={data_dir / 'servers.json'}",
    ]
    with (data_dir / f"{name}.log").open("ab") as log:
        # In our process group, it would get Ctrl-C too, and take our signal as a second one.
        node = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
        )
    try:
        yield node
    finally:
        node.terminate()
        try:
            node.wait(15)
        except subprocess.TimeoutExpired:
            node.kill()
            node.wait()


def is_ready(name: str, data_dir: Path) -> bool:
    """Return whether this server, not one of another run, finds all servers in the catalog."""
    client = Client(Settings(address=f"{ADDRESSES[name]}:{port(name, 'http')}"))
    try:
        node_id = (data_dir / name / "node-id").read_text().strip()
        nodes = client.get("/v1/catalog/service/consul", timeout=2).json()
    except RegistryError, FileNotFoundError:
        return False
    return len(nodes) >= len(ADDRESSES) and any(node["ID"] == node_id for node in nodes)


def wait_until_ready(nodes: dict[str, subprocess.Popen[bytes]], data_dir: Path) -> None:
    deadline = time.monotonic() + START_SECONDS_MAX
    while not all(is_ready(name, data_dir) for name in nodes):
        if ended := [name for name, node in nodes.items() if node.poll() is not None]:
            sys.exit(f"{ended[0]} ended; see {data_dir / ended[0]}.log")
        if time.monotonic() > deadline:
            sys.exit(f"the cluster is not up after {START_SECONDS_MAX:.0f} s; see {data_dir}")
        time.sleep(0.1)


def main() -> None:
    parser = argparse.ArgumentParser(description="Run PostgreSQL and three servers on it.")
    parser.add_argument("--data-dir", type=Path, help="keep data and logs here")
    arguments = parser.parse_args()
    if reason := missing():
        sys.exit(reason)
    data_dir = arguments.data_dir or Path(tempfile.mkdtemp(prefix="registry-postgres-"))
    with LocalPostgres(data_dir / "postgres") as postgres, ExitStack() as stack:
        write_config(data_dir / "servers.json", postgres.url)
        nodes = {name: stack.enter_context(server(name, data_dir)) for name in ADDRESSES}
        wait_until_ready(nodes, data_dir)
        print(f"The cluster is up; data and logs are in {data_dir}. Try, with Ctrl-C to end:")
        print(f"  export REGISTRY_HTTP_ADDR={ADDRESSES['node1']}:8500")
        print("  registry kv put foo 'Hello foo'\n  registry operator raft list-peers")
        print("  registry operator migrate -to=raft\n  registry operator migrate -to=postgres")
        print(f"To continue later with the same data: --data-dir={data_dir}", flush=True)
        signal.pause()


if __name__ == "__main__":
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, signal.default_int_handler)
    try:
        main()
    except KeyboardInterrupt:
        pass
    except (RegistryError, OSError) as error:
        sys.exit(str(error))
