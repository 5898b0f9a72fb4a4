"""A git host on loopback: git's own `http-backend`, behind a password."""

import base64
import os
import ssl
import subprocess
import tempfile
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, Final

from support.http_api.threaded_server import ThreadedServer

PASSWORD: Final = "secret of 'git' $HOME %s"

_AUTHORIZATION: Final = "Basic " + base64.b64encode(f"git:{PASSWORD}".encode()).decode()
_PLAIN: Final = {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}


class GitHost:
    """Serves the repository in `clone` at `url`. `bare` is a link to its folder `.git`."""

    def __init__(self, root: Path, address: str) -> None:
        self.bare = root / "shop.git"
        self.clone = root / "clone"
        self.url = f"{address}/shop.git"
        self.is_down = False
        #: How often a client with the password has asked for the branches.
        self.listings = 0
        self.clone.mkdir(parents=True)
        self.git("init", "--initial-branch=main", "--template=")
        self.bare.symlink_to(self.clone / ".git")
        self.git("remote", "add", "origin", self.url)

    def git(self, *arguments: str, stdin: str = "") -> str:
        author = ["-c", "user.name=Ada", "-c", "user.email=ada@example.com"]
        return subprocess.run(
            ["git", "-c", "maintenance.auto=false", *author, *arguments],
            cwd=self.clone,
            env=os.environ | _PLAIN,
            input=stdin,
            capture_output=True,
            text=True,
            check=True,
        ).stdout.strip()

    def push(self, files: Mapping[str, str | Path], message: str = "Change") -> str:
        """Commit these files, of which a `Path` is a symbolic link. Returns the commit's id."""
        for path, content in files.items():
            (file := self.clone / path).parent.mkdir(parents=True, exist_ok=True)
            file.unlink(missing_ok=True)
            if isinstance(content, Path):
                file.symlink_to(content)
            else:
                file.write_text(content)
        self.git("add", "--force", *files)
        self.git("commit", "--allow-empty", "-m", message)
        return self.git("rev-parse", "HEAD")

    def force_push(self, commit: str) -> str:
        self.git("update-ref", "refs/heads/main", commit)
        return commit

    def checkout(self, commit: str) -> Path:
        """Return a new clone at this commit, as a CI job gets it. It needs no password."""
        path = Path(tempfile.mkdtemp(dir=self.bare.parent))
        self.git("clone", "--no-checkout", str(self.bare), str(path))
        self.git("-C", str(path), "checkout", "--detach", commit)
        return path

    def settings(self, **more: object) -> dict[str, Any]:
        """The settings of `registry-git` for this repository."""
        return {"repositories": [{"url": self.url, "password": PASSWORD, "interval_s": 1, **more}]}


@contextmanager
def git_host(root: Path, tls: ssl.SSLContext | None = None) -> Iterator[GitHost]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if host.is_down:
                self._answer(503, ["Content-Type: text/plain"], f"down for {PASSWORD}".encode())
            elif self.headers["Authorization"] != _AUTHORIZATION:
                self._answer(401, ['WWW-Authenticate: Basic realm="git"'], b"")
            else:
                host.listings += self.command == "GET"
                head, _, content = self._run_backend(body).partition(b"\r\n\r\n")
                self._answer(200, head.decode().splitlines(), content)

        def do_POST(self) -> None:
            self.do_GET()

        def _run_backend(self, body: bytes) -> bytes:
            path, _, query = self.path.partition("?")
            request = {
                "GIT_PROJECT_ROOT": str(root),
                "GIT_HTTP_EXPORT_ALL": "1",
                "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
                "REQUEST_METHOD": self.command,
                "PATH_INFO": path,
                "QUERY_STRING": query,
                "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            }
            environment = os.environ | _PLAIN | request
            command = ["git", "http-backend"]
            return subprocess.run(command, env=environment, input=body, capture_output=True).stdout

        def _answer(self, status: int, headers: list[str], body: bytes) -> None:
            self.send_response(status)
            for header in (*headers, f"Content-Length: {len(body)}"):
                self.send_header(*header.split(": ", 1))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *arguments: Any, **named: Any) -> None:
            pass

    with ThreadedServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        host = GitHost(root, f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield host
        finally:
            server.shutdown()
