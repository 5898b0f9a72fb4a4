"""Run the shop on this machine: an agent, a storefront, and three instances of pricing.

    make shop       # or, with FastAPI installed: python examples/shop/run.py

README.md has the tour. Ctrl-C stops everything, and the agent's data is gone.
"""

from __future__ import annotations

import argparse
import os
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from registry.client import Client, Settings
from registry.errors import RegistryError

SHOP = Path(__file__).resolve().parent
SERVICES = {8000: "storefront", 8001: "pricing", 8002: "pricing", 8003: "pricing"}
START_SECONDS_MAX = 120.0

TOUR = """
The shop is open: http://{host}:8000/   The web UI: http://{agent}/ui/
Below, each instance of pricing prints every configuration that it gets. In a second terminal:

  export PATH={programs}:$PATH REGISTRY_HTTP_ADDR={agent}
  cd {shop}

A bad release, which rolls itself back: there is no exchange rate for CHF.

  echo 'currency: CHF' > config/pricing/prod.yaml
  registry release apply config -m "Sell in francs"
  registry timeline -kind=release,check

A good one, which is promoted:

  echo 'currency: USD' > config/pricing/prod.yaml
  registry release apply config -m "Sell in dollars"
  curl {host}:8000

Ctrl-C closes the shop.
"""


@contextmanager
def running(*words: str, **variables: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run `python -m WORDS` during the block."""
    # Its own session hides Ctrl-C from it, so the services can deregister before the agent stops.
    with subprocess.Popen(
        [sys.executable, "-m", *words],
        cwd=SHOP,
        env=os.environ | variables,
        stdin=subprocess.DEVNULL,
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(30)
            finally:
                process.kill()


def wait_for(process: subprocess.Popen[bytes], name: str, is_ready: Callable[[], object]) -> None:
    deadline = time.monotonic() + START_SECONDS_MAX
    while process.poll() is None and time.monotonic() < deadline:
        with suppress(RegistryError):
            if is_ready():
                return
        time.sleep(0.1)
    raise SystemExit(f"{name} did not start")


def is_listening(host: str, port: int) -> bool:
    with suppress(OSError), socket.create_connection((host, port), timeout=5):
        return True
    return False


def start_agent(stack: ExitStack, host: str) -> str:
    """Start a development agent, and return its address."""
    address = f"{host}:8500"
    if is_listening(host, 8500):
        raise SystemExit(f"an agent is running already: stop it, or pass --agent={address}")
    words = ("registry", "agent", "-dev", f"-bind={host}", f"-client={host}", "-log-level=error")
    agent = stack.enter_context(running(*words))
    client = Client(Settings(address=address))
    wait_for(agent, "the agent", lambda: client.get("/v1/status/leader").json())
    return address


def release(agent: str) -> None:
    words = ("registry", "release", "apply", "config", "-now", "-m", "Open the shop")
    with running(*words, REGISTRY_HTTP_ADDR=agent) as command:
        if command.wait():
            raise SystemExit(f"cannot release {SHOP / 'config'}")


def start_services(stack: ExitStack, host: str, agent: str) -> None:
    cache = stack.enter_context(tempfile.TemporaryDirectory(prefix="registry-shop-"))
    variables = {"REGISTRY_HTTP_ADDR": agent, "REGISTRY_CACHE_DIR": cache, "HOST": host}
    processes = {}
    for port, name in SERVICES.items():
        words = ("uvicorn", f"{name}:app", f"--host={host}", f"--port={port}", "--log-level=error")
        processes[port] = stack.enter_context(running(*words, PORT=str(port), **variables))
    for port, process in processes.items():
        wait_for(process, SERVICES[port], lambda port=port: is_listening(host, port))


def main() -> None:
    parser = argparse.ArgumentParser(description="Run the example shop on this machine.")
    parser.add_argument("--host", default="127.0.0.1", help="the address to listen on")
    parser.add_argument("--agent", metavar="HOST:PORT", help="use this agent, and start none")
    arguments = parser.parse_args()
    host = arguments.host
    for port in SERVICES:
        if is_listening(host, port):
            raise SystemExit(f"{host}:{port} is in use: stop its program, or pass another --host")
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        agent = arguments.agent or start_agent(stack, host)
        release(agent)
        start_services(stack, host, agent)
        programs, shop = (shlex.quote(str(each)) for each in (Path(sys.executable).parent, SHOP))
        print(TOUR.format(host=host, agent=agent, programs=programs, shop=shop), flush=True)
        signal.pause()


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    main()
