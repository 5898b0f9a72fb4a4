"""A real Vault on loopback. `REGISTRY_TEST_VAULT` names the program; else it is on the path."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from registry.testing import free_ports, wait_until

POLICY = """
path "secret/data/*"       { capabilities = ["read"] }
path "secret/data/private" { capabilities = ["deny"] }
"""


class Vault:
    """Initializes a new Vault, with a KV store at `secret`, and a `token` that may read it."""

    def __init__(self, http: httpx.Client) -> None:
        self._http = http
        wait_until(lambda: self._answers("sys/init"), "Vault to listen", seconds=60)
        keys = self.ok("PUT sys/init", secret_shares=1, secret_threshold=1)
        self._key = keys["keys"][0]
        http.headers["X-Vault-Token"] = keys["root_token"]
        self.unseal()
        self.ok("POST sys/mounts/secret", type="kv-v2")
        wait_until(lambda: self._answers("secret/config"), "the KV store")
        self.ok("PUT sys/policy/reader", policy=POLICY)
        self.token = self.new_token()

    def ok(self, line: str, **body: object) -> Any:
        """Send "METHOD PATH" as root, and return the answer's JSON."""
        method, path = line.split()
        answer = self._http.request(method, f"/v1/{path}", json=body)
        assert answer.is_success, answer.text
        return answer.json() if answer.content else None

    def new_token(self) -> str:
        made = self.ok("POST auth/token/create", policies=["reader"], period="72h")
        return str(made["auth"]["client_token"])

    def put(self, path: str, fields: Mapping[str, object]) -> None:
        self.ok(f"POST secret/data/{path}", data=fields)

    def unseal(self) -> None:
        self.ok("PUT sys/unseal", key=self._key)

    def settings(self, *paths: Mapping[str, str]) -> dict[str, object]:
        """The settings of `registry-vault` for this Vault."""
        url = str(self._http.base_url)
        return {"url": url, "vault_token": self.token, "interval_s": 0.1, "paths": list(paths)}

    def _answers(self, path: str) -> bool:
        try:
            return self._http.get(f"/v1/{path}").is_success
        except httpx.TransportError:
            return False


@contextmanager
def running_vault(root: Path) -> Iterator[Vault]:
    """Run Vault with its data in memory, or skip the test if Vault is missing."""
    program = os.environ.get("REGISTRY_TEST_VAULT") or shutil.which("vault")
    if not program:
        pytest.skip("install vault, or set REGISTRY_TEST_VAULT")
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    config = {
        "storage": {"inmem": {}},
        "listener": {"tcp": {"address": address, "tls_disable": True}},
        "disable_mlock": True,
        "disable_clustering": True,
    }
    (root / "vault.json").write_text(json.dumps(config))
    command = [program, "server", f"-config={root / 'vault.json'}", "-log-level=error"]
    # Without an address, one of Vault's libraries starts a D-Bus daemon that outlives it.
    environment = {"HOME": str(root), "DBUS_SESSION_BUS_ADDRESS": os.devnull}
    with ExitStack() as stack:
        stack.callback(stack.enter_context(subprocess.Popen(command, env=environment)).kill)
        yield Vault(stack.enter_context(httpx.Client(base_url=f"http://{address}", timeout=30)))
