"""The browser's part of `login -type=oidc`: a local listener receives the provider's redirect."""

import os
import queue
import secrets
import socket
import sys
import threading
import webbrowser
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any, Final, override
from urllib.parse import parse_qsl, urlsplit

from registry.cli.command import CommandError, Invocation, fails_as
from registry.client import ApiError
from registry.values.text.quote import quote

FAILED: Final = "Error logging in"
CALLBACK_PATH: Final = "/oidc/callback"
#: How long the servers accept the completion of a login.
WAIT_S: Final = 600.0


def oidc_token(call: Invocation) -> Any:
    """Let the user sign in with a browser, and return the new token. Raises `CommandError`."""
    address = call["oidc-callback-listen-addr"]
    # The nonce keeps anybody else who sees the redirect from finishing the login.
    common = {"AuthMethod": call["method"], "ClientNonce": secrets.token_urlsafe(32)}
    with _listening(address) as listener, fails_as(FAILED):
        host, port = address.rpartition(":")[0], listener.server_address[1]
        body = {"RedirectURI": f"http://{host}:{port}{CALLBACK_PATH}", "Meta": dict(call["meta"])}
        url = _auth_url(call, common | body)
        state = _query(url).get("state", "")
        if not (state and url.startswith(("https://", "http://")) and url.isprintable()):
            raise CommandError(f"{FAILED}: the agent returned an invalid URL: {quote(url)}")
        _show(url)
        answer = listener.answer_with(state)
        if "code" not in answer:
            reason = answer.get("error_description") or answer.get("error", "")
            raise CommandError(f"{FAILED}: the provider has refused the login: {quote(reason)}")
        body = {"State": state, "Code": answer["code"], "Issuer": answer.get("iss", "")}
        return call.client.request("POST", "/v1/acl/oidc/callback", json_body=common | body).json()


def _auth_url(call: Invocation, body: dict[str, Any]) -> str:
    try:
        started = call.client.request("POST", "/v1/acl/oidc/auth-url", json_body=body)
    except ApiError as error:
        # On this endpoint, the text means that the auth method does not exist.
        if error.status == 403 and "ACL not found" in error.text:
            raise CommandError(
                f"{FAILED}: there is no auth method {quote(call['method'])}"
            ) from None
        raise
    return str(started.json()["AuthURL"])


def _query(url: str) -> dict[str, str]:
    return dict(parse_qsl(url.partition("?")[2]))


def _show(url: str) -> None:
    print(f"Complete the login in your browser:\n\n    {url}\n", file=sys.stderr, flush=True)
    # Without a desktop, `webbrowser` would start a text browser in this terminal.
    if sys.platform != "linux" or any(map(os.getenv, ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY"))):
        threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()  # may block


class _Listener(ThreadingTCPServer):
    """Receives the redirect. Uses threads, since browsers open connections they never use."""

    allow_reuse_address = daemon_threads = True

    def __init__(self, host: str, port: int) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.state = ""
        self.answers = queue.SimpleQueue[dict[str, str]]()
        super().__init__((host, port), _Callback)

    def answer_with(self, state: str) -> dict[str, str]:
        """Wait for the redirect with this state, and return its query parameters."""
        self.state = state
        serving = threading.Thread(target=self.serve_forever, daemon=True)
        serving.start()
        try:
            return self.answers.get(timeout=WAIT_S)
        except queue.Empty:
            raise CommandError(f"{FAILED}: the browser did not return in time; try again") from None
        finally:
            self.shutdown()
            serving.join()


class _Callback(BaseHTTPRequestHandler):
    server: _Listener
    timeout = 30

    @override
    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        query = _query(self.path)
        # Any web page can send requests to this port. A request without our state must not end the
        # login.
        if not secrets.compare_digest(query.get("state", "").encode(), self.server.state.encode()):
            self._respond(400, "This request does not belong to the running login.")
            return
        try:
            self._respond(200, "You can close this page. The result is in your terminal.")
        finally:
            self.server.answers.put(query)

    def _respond(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(text)))
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(text.encode())

    @override
    def log_message(self, format: str, *args: object) -> None:
        """Log nothing, because the request contains the authorization code."""


@contextmanager
def _listening(address: str) -> Iterator[_Listener]:
    flag = "-oidc-callback-listen-addr"
    try:
        url = urlsplit(f"//{address}")
        if not url.hostname or url.port is None:
            raise ValueError(address)
        listener = _Listener(url.hostname, url.port)
    except ValueError, TypeError:
        raise CommandError(f"{flag} must be HOST:PORT, not {quote(address)}") from None
    except OSError as error:
        raise CommandError(
            f"Cannot listen on {address}: {error.strerror}; choose another {flag}"
        ) from None
    with listener:
        yield listener
