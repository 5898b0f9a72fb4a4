"""Stand-ins for clouds on loopback: moto for AWS, and a stub for any other API."""

import json
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from email.message import Message
from http.server import BaseHTTPRequestHandler
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

from registry.testing.ports import free_ports
from registry.testing.process import wait_until
from support.http_api.threaded_server import ThreadedServer


class Request(NamedTuple):
    path: str
    query: dict[str, str]
    headers: Message
    body: str


class Stub:
    """Answers from `routes`, by path: with a text, JSON data, or a function that returns one."""

    def __init__(self) -> None:
        self.url = ""
        self.routes: dict[str, Any | Callable[[Request], Any]] = {}
        self.requests: list[Request] = []

    def respond(self, request: Request) -> tuple[int, Any]:
        self.requests.append(request)
        found = self.routes.get(request.path)
        if found is None:
            return 403, {"message": "forbidden"}
        return 200, found(request) if callable(found) else found


@contextmanager
def serve_stub(tls: ssl.SSLContext | None = None) -> Iterator[Stub]:
    stub = Stub()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            path, _, query = self.path.partition("?")
            sent = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
            status, data = stub.respond(Request(path, dict(parse_qsl(query)), self.headers, sent))
            body = (data if isinstance(data, str) else json.dumps(data)).encode()
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Metadata-Flavor", "Google")
            self.end_headers()
            self.wfile.write(body)

        do_PUT = do_POST = do_GET

        def log_message(self, format: str, *args: Any) -> None:
            pass

    with ThreadedServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        stub.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield stub
        finally:
            server.shutdown()


@contextmanager
def serve_moto(directory: Path) -> Iterator[str]:
    """Run moto in a process of its own, and yield its URL."""
    (port,) = free_ports(1)
    log = directory / "moto.log"
    command = [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)]
    with log.open("wb") as out, subprocess.Popen(command, stdout=out, stderr=out) as process:
        try:
            wait_until(lambda: "Running on" in log.read_text(), log.read_text, seconds=120)
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


def aws_client(service: str, url: str) -> Any:
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    return import_module("boto3").client(service, "eu-west-1", endpoint_url=url, **keys)


def run_instance(ec2: Any, role: str, **more: Any) -> Any:
    tags = [{"ResourceType": "instance", "Tags": [{"Key": "role", "Value": role}]}]
    made = ec2.run_instances(
        ImageId="ami-1", MinCount=1, MaxCount=1, TagSpecifications=tags, **more
    )
    return made["Instances"][0]


def write_kubeconfig(path: Path, url: str, **cluster: str) -> Path:
    config = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": url, **cluster}}],
        "users": [{"name": "test", "user": {"token": "of-the-file"}}],
    }
    path.write_text(json.dumps(config))
    return path


def pod(address: str, port: str = "", *, phase: str = "Running", ready: bool = True) -> Any:
    conditions = [{"type": "Ready", "status": str(ready)}]
    ports = [{"name": "serf", "containerPort": 8311, "hostPort": 8312}]
    return {
        "metadata": {"annotations": {"consul.hashicorp.com/auto-join-port": port} if port else {}},
        "spec": {"containers": [{"ports": ports}]},
        "status": {
            "phase": phase,
            "podIP": address,
            "hostIP": "10.9.9.9",
            "conditions": conditions,
        },
    }
