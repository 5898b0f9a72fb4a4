"""Helpers for tests of commands: their outcome, and an HTTP server with fixed answers."""

import json
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import TracebackType
from typing import Any, NamedTuple, override

from registry.testing.process import AgentProcess


class Outcome(NamedTuple):
    """The exit status and the output of a command."""

    status: int
    out: str
    err: str


#: Runs a command, as in `run("kv", "get", "a", stdin=b"")`.
RunCommand = Callable[..., Outcome]


@contextmanager
def command_process(agent: AgentProcess, *words: str) -> Iterator[subprocess.Popen[str]]:
    """Run `registry WORDS` in another process with pipes, and kill it when the block ends.

    Killing it lets a failed assertion end the test, instead of waiting for a command that never
    exits.
    """
    environment = {
        **os.environ,
        "REGISTRY_HTTP_ADDR": agent.http_address,
        "PYTHONUNBUFFERED": "",  # the command must flush its output by itself
    }
    with subprocess.Popen(
        [sys.executable, "-m", "registry", *words],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=environment,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


class StubRequest(NamedTuple):
    """A request that the stub received."""

    method: str
    path: str  # including the query
    body: bytes
    headers: dict[str, str]


#: Status and body.
StubAnswer = tuple[int, bytes]


class Stub:
    """An HTTP server with prepared answers by "METHOD /path"; other requests get a 404.

    An answer can be a function of the request.
    """

    def __init__(self) -> None:
        self.answers: dict[str, StubAnswer | Callable[[StubRequest], StubAnswer]] = {}
        self.requests: list[StubRequest] = []
        self.headers: dict[str, str] = {}  # of every answer
        stub = self

        class Handler(BaseHTTPRequestHandler):
            def handle_any(self) -> None:
                body = self.rfile.read(length := int(self.headers.get("Content-Length") or 0))
                if len(body) < length:
                    return  # the sender was killed in the middle of its request
                if self.headers.get("Transfer-Encoding") == "chunked":  # the client streams a file
                    body = b"".join(iter(self.read_chunk, b""))
                headers = {name.lower(): value for name, value in self.headers.items()}
                request = StubRequest(self.command, self.path, body, headers)
                stub.requests.append(request)
                known = f"{self.command} {self.path.partition('?')[0]}"
                found = stub.answers.get(known, (404, b"404 page not found"))
                status, answer = found(request) if callable(found) else found
                self.send_response(status)
                self.send_header("Content-Length", str(len(answer)))
                for name, value in stub.headers.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(answer)

            @override
            def handle(self) -> None:
                with suppress(ConnectionError):  # a command may close the connection early
                    super().handle()

            def read_chunk(self) -> bytes:
                size = int(self.rfile.readline() or b"0", 16)
                return self.rfile.read(size + 2)[:size]

            do_GET = do_PUT = do_POST = do_DELETE = handle_any

            @override
            def log_message(self, format: str, *args: object) -> None:
                """Keep standard error free of request logs, since tests check it."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server.server_port}"

    def answer(self, what: str, value: Any, status: int = 200) -> None:
        """Set the answer to "METHOD /path": bytes are sent unchanged, other values as JSON."""
        body = value if isinstance(value, bytes) else json.dumps(value).encode()
        self.answers[what] = (status, body)

    def __enter__(self) -> Stub:
        serve = self.server.serve_forever
        self._thread = threading.Thread(target=serve, kwargs={"poll_interval": 0.01})
        self._thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.server.shutdown()
        self._thread.join()
        self.server.server_close()
