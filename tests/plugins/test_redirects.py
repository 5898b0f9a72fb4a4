"""No plugin follows a redirect out of TLS, although its library would."""

import json
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from registry_cloud_join import gce
from registry_git import git
from registry_git.settings import Repository
from registry_notify.settings import apprise_for
from registry_vault import vault
from registry_vault.settings import FollowedPath, Settings

from registry.hooks import DiscoveryFailed
from support.access.authorities import FileAuthority

pytestmark = pytest.mark.essential

PATH = FollowedPath(path="web", application="web", token="t")


class Handler(BaseHTTPRequestHandler):
    server: Site

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(str(self.headers))
        self.send_response(307 if self.server.target else 403)
        self.send_header("Location", self.server.target + self.path)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self) -> None:
        self.do_GET()


class Site(HTTPServer):
    """Records the headers of each request. Redirects to `target`, or answers 403 without one."""

    def __init__(self, files: dict[str, str] | None, target: str = "") -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.target = target
        self.requests: list[str] = []
        self.url = f"{'https' if files else 'http'}://127.0.0.1:{self.server_port}"
        if files:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(files["cert_file"], files["key_file"])
            self.socket = tls.wrap_socket(self.socket, server_side=True)

    @contextmanager
    def running(self) -> Iterator[Site]:
        Thread(target=self.serve_forever, args=(0.01,)).start()
        try:
            yield self
        finally:
            self.shutdown()
            self.server_close()


@pytest.fixture
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    issued = FileAuthority(tmp_path / "tls").issue()
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", issued["ca_file"])
    return issued


@contextmanager
def downgrading(files: dict[str, str]) -> Iterator[str]:
    """Yield an HTTPS URL that redirects to HTTP. It must be requested, and not be followed."""
    with Site(None).running() as plain, Site(files, plain.url).running() as secure:
        yield secure.url
    assert secure.requests
    assert plain.requests == []


def test_vault_stays_in_tls(files: dict[str, str]) -> None:
    with downgrading(files) as url:
        settings = Settings(url=url, vault_token="hush", paths=())
        with pytest.raises(vault.VaultUnavailable, match="redirects"):
            vault.read_newest(settings, PATH)
        with pytest.raises(vault.VaultUnavailable, match="redirects"):
            vault.renew_token(settings)


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_standby_of_vault_may_redirect(files: dict[str, str], has_tls: bool) -> None:
    tls = files if has_tls else None
    with Site(tls).running() as active, Site(tls, active.url).running() as standby:
        vault.renew_token(Settings(url=standby.url, vault_token="hush", paths=()))
    assert "hush" in active.requests[0]


async def test_git_stays_in_tls(files: dict[str, str]) -> None:
    with downgrading(files) as url, pytest.raises(git.GitError):
        await git.head_of(Repository(url=f"{url}/a", password="hush", ca_file=files["ca_file"]))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")  # Apprise imports it
def test_a_notification_stays_in_tls(files: dict[str, str]) -> None:
    with downgrading(files) as url:
        assert not apprise_for(url.replace("https", "jsons") + "/?+X-Key=hush").notify("text")


@pytest.mark.slow
def test_the_login_at_google_stays_in_tls(files: dict[str, str], tmp_path: Path) -> None:
    key = rsa.generate_private_key(65537, 2048)
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    path = tmp_path / "account.json"
    with downgrading(files) as url:
        path.write_text(json.dumps({"client_email": "a@b", "token_uri": url, "private_key": pem}))
        with pytest.raises(DiscoveryFailed):
            gce.discover({"credentials_file": str(path), "project_name": "p", "endpoint": url})
