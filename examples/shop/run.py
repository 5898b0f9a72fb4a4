"""The demo: an agent with config.d, a storefront, and three instances of pricing.

    make run       # or, with FastAPI installed: python examples/shop/run.py

README.md has the tour. Ctrl-C stops everything, and the agent's data is gone.
"""

import argparse
import ctypes
import os
import shlex
import shutil
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from importlib.metadata import version
from pathlib import Path
from subprocess import DEVNULL, Popen, TimeoutExpired

from registry.client import Client, Settings
from registry.errors import RegistryError

SHOP = Path(__file__).resolve().parent
#: Each start replaces this folder, so a bad value from the last run cannot break the shop.
WORK = Path("build/demo")
CONFIG = WORK / "config"
LOG = WORK / "log"

AGENT_FLAGS = ("-dev", "-enable-local-script-checks", "-config-dir=config.d")
AGENT_PORTS = (8500, 8600, 8300, 8301, 8302)
SERVICES = {8010: "storefront", 8001: "pricing", 8002: "pricing", 8003: "pricing"}
START_SECONDS_MAX = 120.0
PR_SET_PDEATHSIG = 1

TOUR = """
The demo is ready. Ctrl-C stops it. The log is in {log}.
Each start resets keys, releases and {config}. Your files in config.d stay.

  Web UI:   http://{agent}/ui/
  The shop: http://{host}:8010/ (a JSON API)

Three things to try, in a second terminal in this directory:
     {prepare}

1. Register a service with a file:
     echo '{{"service": {{"name": "cache", "port": 6379}}}}' > config.d/cache.json
     registry catalog services
2. Release a bad value, and watch it roll itself back:
     echo 'currency: CHF' > {config}/pricing/prod.yaml
     registry release apply {config} -m "Sell in francs"
3. See what happened:
     registry timeline -kind=release,check"""


class Demo(ExitStack):
    """Its programs write to the log. They stop in reverse order, or when this process is killed."""

    def __init__(self, host: str, agent: str) -> None:
        super().__init__()
        self.host = host
        self.agent = agent
        self.client = Client(Settings(address=agent))

    def start(self, *words: str, **variables: str) -> Popen[bytes]:
        """Start `python -m WORDS`."""
        variables |= {"REGISTRY_HTTP_ADDR": self.agent, "REGISTRY_CACHE_DIR": str(WORK / "cache")}
        with LOG.open("ab") as log:
            process = Popen(
                [sys.executable, "-m", *words],
                env=os.environ | variables,
                stdin=DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # hides Ctrl-C, so the services can deregister first
                preexec_fn=die_with_parent,
            )
        self.callback(stop, process)
        return process

    def start_agent(self) -> Popen[bytes]:
        addresses = (f"-bind={self.host}", f"-client={self.host}")
        agent = self.start("registry", "agent", *AGENT_FLAGS, *addresses)
        wait_for("The agent", lambda: b"agent running!" in LOG.read_bytes(), agent)
        return agent

    def release(self) -> None:
        words = ("registry", "release", "apply", str(CONFIG), "-now", "-m", "Open the shop")
        if self.start(*words).wait():
            raise failure("The shop's configuration was not released.")

    def start_services(self) -> None:
        services = []
        flags = (f"--app-dir={SHOP}", f"--host={self.host}", "--log-level=error")
        for port, name in SERVICES.items():
            words = ("uvicorn", f"{name}:app", f"--port={port}", *flags)
            services.append(self.start(*words, HOST=self.host, PORT=str(port)))
        self.callback(stop, *services)  # all at once
        wait_for("The shop", self.is_healthy, *services)

    def is_healthy(self) -> bool:
        """Only the shop counts: a service that you add to config.d may fail."""
        passing = self.client.get("/v1/health/state/passing").json()
        ours = {each["ServiceID"] for each in passing if each["ServiceName"] in SERVICES.values()}
        return len(ours) >= len(SERVICES)

    def tour(self) -> str:
        prepare = f". {shlex.quote(os.path.relpath(Path(sys.executable).with_name('activate')))}"
        if self.agent != "127.0.0.1:8500":
            prepare += f"; export REGISTRY_HTTP_ADDR={self.agent}"
        return TOUR.format(
            host=self.host, agent=self.agent, prepare=prepare, config=CONFIG, log=LOG
        )


def die_with_parent() -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def stop(*processes: Popen[bytes]) -> None:
    for process in processes:
        process.terminate()
    for process in processes:
        with suppress(TimeoutExpired):
            process.wait(30)
        process.kill()


def failure(text: str) -> SystemExit:
    return SystemExit("\n".join([*LOG.read_text(errors="replace").splitlines()[-20:], text]))


def wait_for(name: str, is_ready: Callable[[], bool], *processes: Popen[bytes]) -> None:
    deadline = time.monotonic() + START_SECONDS_MAX
    while all(each.poll() is None for each in processes) and time.monotonic() < deadline:
        with suppress(RegistryError):
            if is_ready():
                return
        time.sleep(0.1)
    raise failure(f"{name} did not start.")


def show_errors(agent: Popen[bytes] | None) -> None:
    """Follow the log like `tail -f`, and print the agent's errors until it ends."""
    with LOG.open(errors="replace") as log:
        while agent is None or agent.poll() is None:
            print(*(line for line in log if "[ERROR]" in line), sep="", end="", flush=True)
            time.sleep(0.5)


def validate_free(host: str, port: int) -> None:
    with suppress(OSError), socket.create_connection((host, port), timeout=5):
        raise SystemExit(f"{host}:{port} is in use. Is the demo or another agent running already?")


def main() -> None:
    parser = argparse.ArgumentParser(description="Run an agent and the example shop.")
    parser.add_argument("--host", default="127.0.0.1", help="the address to listen on")
    parser.add_argument("--agent", metavar="HOST:PORT", help="use this agent, and start none")
    arguments = parser.parse_args()
    host = arguments.host
    agent = arguments.agent
    for port in SERVICES if agent else (*AGENT_PORTS, *SERVICES):
        validate_free(host, port)
    os.chdir(SHOP.parents[1])
    shutil.rmtree(WORK, ignore_errors=True)
    shutil.copytree(SHOP / "config", CONFIG)
    with Demo(host, agent or f"{host}:8500") as demo:
        print(f"Starting registry {version('registry-agent')} and the shop...", flush=True)
        own_agent = None if agent else demo.start_agent()
        demo.release()
        demo.start_services()
        print(demo.tour(), flush=True)
        show_errors(own_agent)
        raise failure("The agent has stopped.")


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # nohup
            signal.signal(number, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        main()
    with suppress(OSError):  # the terminal may be closed
        os.write(sys.stdout.fileno(), b"\nThe demo has stopped.\n")
