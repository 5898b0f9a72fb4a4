"""A reverse proxy that serves an agent under a path prefix, and nothing outside of it."""

import socket
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler

from support.http_api.threaded_server import ThreadedServer


@contextmanager
def reverse_proxy(
    agent: str, routes: Mapping[str, str], added: Mapping[str, str] = {}, cookie: str = ""
) -> Iterator[str]:
    """Yield `host:port` of a proxy for the agent at `host:port`.

    `routes` maps the starts of public paths to those of the agent. The proxy adds the headers
    `added`. With a `cookie`, it refuses the requests that lack it.
    """
    host, _, port = agent.partition(":")

    class Handler(BaseHTTPRequestHandler):
        def forward(self) -> None:
            start = next((each for each in routes if self.path.startswith(each)), None)
            if start is None or cookie not in self.headers.get("Cookie", ""):
                self.send_error(404 if start is None else 401)
                return
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            headers = {**self.headers, "Host": agent, "Connection": "close", **added}
            head = f"{self.command} {routes[start]}{self.path.removeprefix(start)} HTTP/1.1\r\n"
            head += "".join(f"{name}: {value}\r\n" for name, value in headers.items())
            with suppress(OSError), socket.create_connection((host, int(port))) as upstream:
                upstream.sendall(f"{head}\r\n".encode() + body)
                while data := upstream.recv(65536):
                    self.wfile.write(data)

        do_GET = do_PUT = do_POST = do_DELETE = forward

        def log_message(self, format: str, *args: object) -> None:
            """Tests read standard error."""

    with ThreadedServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
