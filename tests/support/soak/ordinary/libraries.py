"""The plugins of the campaign `libraries` run as checks, as a watch handler and as a validator."""

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from support.plugins.libraries import DIRECTORY, PLUGINS, REFUSED, TRACERS, target_of
from support.runs.campaigns import REPOSITORY
from support.soak.ordinary.cluster import CLIENTS, REQUEST_ERRORS, SERVERS, Cluster

#: All these plugins share one agent, and a program has only one tracer.
_ACCEPTED = [each for each in PLUGINS if each not in (*REFUSED, *TRACERS)]
_PACKAGES = (
    *("aiohttp", "alembic", "boto3", "django", "GitPython", "loguru", "paramiko"),
    *("psycopg[binary]", "python-dotenv", "redis", "requests", "sentry-sdk", "structlog"),
)


def install_libraries(build: Path) -> None:
    """Add the libraries to an unpacked archive."""
    options = ("--quiet", "--no-warn-script-location", "--root-user-action=ignore")
    pins = ("--constraint", REPOSITORY / "constraints.txt")
    subprocess.run([build / "bin/pip", "install", *options, *pins, *_PACKAGES], check=True)


@contextmanager
def library_servers(directory: Path) -> Iterator[dict[str, str]]:
    """Run the servers that the plugins talk to. The block gets the target of each plugin."""
    with ExitStack() as stack:
        yield {name: stack.enter_context(target_of(name, directory / name)) for name in _ACCEPTED}


def install_plugins(cluster: Cluster, targets: dict[str, str]) -> None:
    """Give the servers the validator, and the clients all other plugins, from their next start."""
    plugins = cluster.root / "plugins"
    shutil.copytree(DIRECTORY, plugins)
    (plugins / "_targets.py").write_text(f"TARGETS = {targets!r}\n")
    for host in SERVERS:
        cluster.flags[host].append(f"-plugin-dir={plugins}/validator.py")
    for host in CLIENTS:
        names = (*_ACCEPTED, "handler")
        cluster.flags[host] += [f"-plugin-dir={plugins}/{name}.py" for name in names]


def define_checks(cluster: Cluster, targets: dict[str, str]) -> None:
    checks = [
        {"name": name, name: target, "interval": "20s", "timeout": "60s"}
        for name, target in targets.items()
    ]
    service = {"name": "libraries", "checks": checks, "token": cluster.token}
    for host in CLIENTS:
        cluster.write_config(host, "libraries.json", {"service": service})


def assert_checks_pass(cluster: Cluster, host: str) -> None:
    checks = cluster.read(CLIENTS[0], "/v1/health/checks/libraries", filter=f'Node=="{host}"')
    failing = {each["Name"]: each["Output"] for each in checks if each["Status"] != "passing"}
    assert len(checks) == len(_ACCEPTED), (host, checks)
    assert not failing, (host, failing)


def look_at_checks(cluster: Cluster) -> None:
    for host in CLIENTS:
        began_s = time.monotonic()
        try:
            assert_checks_pass(cluster, host)
        except REQUEST_ERRORS:
            if not cluster.causes.since(began_s, "election"):
                raise
        except AssertionError:
            if not cluster.causes.since(began_s, "away", host):
                raise
