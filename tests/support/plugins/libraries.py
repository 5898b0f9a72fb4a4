"""Plugins that use popular libraries in the usual way, and local servers for them.

Each plugin `with_NAME` has a plain function `use(target)`, and a check type `with_NAME` that calls
it. Another plugin in a copy of `DIRECTORY` can call it too: `from .with_redis import use`. The
plugins keep their files in the agent's working directory.
"""

import gzip
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest.mock import patch

from registry.testing import wait_until
from registry.testing.ports import free_ports
from support.platforms.client_packages import need

DIRECTORY = Path(__file__).parents[2] / "plugins/testdata/libraries"
PLUGINS = sorted(path.stem for path in DIRECTORY.glob("with_*.py"))
#: The plugins that an agent refuses, because their libraries patch Python.
REFUSED = ("with_gevent", "with_nest_asyncio")
#: The plugins with tracers, each with the environment variable that has the URL of its service.
TRACERS = {
    "with_ddtrace": "DD_TRACE_AGENT_URL",
    "with_elastic_apm": "ELASTIC_APM_SERVER_URL",
    "with_opentelemetry": "OTEL_EXPORTER_OTLP_ENDPOINT",
}


def target_of(plugin: str, directory: Path) -> AbstractContextManager[str]:
    """Run the server that a plugin needs, if any. The block gets the argument for its `use`."""
    directory.mkdir(parents=True, exist_ok=True)
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    match plugin.removeprefix("with_"):
        case "requests" | "httpx" | "aiohttp":
            return _http(port, f"http://{address}/")
        case "sentry":
            return _http(port, f"http://key@{address}/1")
        case "boto3":
            moto = [sys.executable, "-m", "moto.server", "-H127.0.0.1", f"-p{port}"]
            return _program(moto, directory, port, f"http://{address}")
        case "redis":
            redis = [need("redis-server"), "--bind", "127.0.0.1", "--port", str(port)]
            return _program(redis, directory, port, f"redis://{address}")
        case "paramiko":
            key = directory / "key"
            return _program(_sshd(address, key), directory, port, f"ssh://{address}{key}")
        case "psycopg":
            return _postgres(directory)
        case "grpc":
            return _grpc(address)
    return nullcontext("no server")


class _Accepting(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response_only(200)
        self.end_headers()

    def do_POST(self) -> None:
        self.do_GET()


@contextmanager
def stand_in() -> Iterator[tuple[str, bytearray]]:
    """Accept all uploads. The block gets the address, and the paths and bodies that arrive."""
    received = bytearray()

    class Recording(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            is_compressed = self.headers.get("Content-Encoding") == "gzip"
            received.extend(self.path.encode() + (gzip.decompress(body) if is_compressed else body))
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(b"{}")

        do_GET = do_PUT = do_POST

    (port,) = free_ports(1)
    with _http(port, f"127.0.0.1:{port}", Recording) as address:
        yield address, received


@contextmanager
def _http(
    port: int, target: str, handler: type[BaseHTTPRequestHandler] = _Accepting
) -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", port), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield target
        finally:
            server.shutdown()


@contextmanager
def _program(command: list[str], directory: Path, port: int, target: str) -> Iterator[str]:
    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with (
        (directory / "server.log").open("wb") as log,
        subprocess.Popen(command, cwd=directory, stdout=log, stderr=log) as server,
    ):
        try:
            wait_until(is_listening, f"{command} listens; see {log.name}", seconds=120)
            yield target
        finally:
            server.kill()


def _sshd(address: str, key: Path) -> list[str]:
    with patch.dict(os.environ, PATH=f"{os.environ['PATH']}:/usr/sbin"):
        program = need("sshd")
    subprocess.run(["ssh-keygen", "-qted25519", "-N", "", "-f", key], check=True)
    options = [f"-oListenAddress={address}", f"-oAuthorizedKeysFile={key}.pub", "-oStrictModes=no"]
    return [program, "-De", "-f", os.devnull, "-h", str(key), "-oPidFile=none", *options]


@contextmanager
def _postgres(directory: Path) -> Iterator[str]:
    from registry_postgres.testing import LocalPostgres

    with LocalPostgres(directory) as server:
        yield server.url


@contextmanager
def _grpc(address: str) -> Iterator[str]:
    import grpc  # type: ignore[import-untyped]

    def echo(request: bytes, context: object) -> bytes:
        return request

    methods = {"Say": grpc.unary_unary_rpc_method_handler(echo)}
    with ThreadPoolExecutor(2) as pool:
        server = grpc.server(pool, [grpc.method_handlers_generic_handler("Echo", methods)])
        server.add_insecure_port(address)
        server.start()
        try:
            yield address
        finally:
            server.stop(None).wait()
