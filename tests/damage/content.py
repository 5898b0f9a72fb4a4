"""Fills an agent with data for every kind of file, and reads all of it back."""

import random
from base64 import b64encode
from contextlib import suppress
from pathlib import Path
from typing import Any

from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.testing.process import wait_until
from support.access.authorities import ENCRYPT, OTHER_KEY

ROOT = "root"
DEFAULT_TOKEN = "11111111-2222-3333-4444-555555555555"
ROTATED_KEY = b64encode(OTHER_KEY).decode()
KEYS: dict[str, Any] = {
    **ENCRYPT,
    "leave_on_terminate": False,
    "acl": {"enabled": True, "enable_token_persistence": True, "tokens": {"master": ROOT}},
}

_READS = (
    "kv/?recurse",
    "session/list",
    "query",
    "catalog/node/external",
    "acl/tokens",
    "acl/policies",
    "agent/services",
    "agent/checks",
)


class Operator:
    """Uses the API of one agent."""

    def __init__(self, address: str, data_dir: Path) -> None:
        self.api = Client(Settings(address=address, token=ROOT))
        self._without_token = Client(Settings(address=address))
        self._data_dir = data_dir

    def wait(self) -> None:
        def is_answered() -> bool:
            with suppress(AgentUnreachable, ApiError):
                return bool(self.api.get("/v1/acl/tokens"))
            return False

        wait_until(is_answered, "the leader answers through this agent")

    def fill_cluster(self) -> None:
        self.wait()
        self.write_keys("first")
        for method, path, body in (
            ("PUT", "acl/policy", {"Name": "p", "Rules": 'key "a" { policy = "read" }'}),
            ("PUT", "acl/token", {"SecretID": DEFAULT_TOKEN, "Policies": [{"Name": "p"}]}),
            ("PUT", "catalog/register", {"Node": "external", "Address": "10.0.0.1"}),
            ("PUT", "session/create", {"Node": "external", "Checks": []}),
            ("POST", "query", {"Name": "q", "Service": {"Service": "web"}}),
            ("POST", "operator/keyring", {"Key": ROTATED_KEY}),
            ("PUT", "operator/keyring", {"Key": ROTATED_KEY}),
            ("DELETE", "operator/keyring", {"Key": ENCRYPT["encrypt"]}),
        ):
            self.api.request(method, f"/v1/{path}", json_body=body)

    def write_keys(self, prefix: str) -> None:
        self.wait()
        for number in range(8):
            self.api.kv_put(f"{prefix}/{number}", random.Random(number).randbytes(3000))
        self.api.kv_delete(f"{prefix}/0")

    def fill_agent(self) -> None:
        self.wait()
        self.api.put("/v1/agent/token/default", json_body={"Token": DEFAULT_TOKEN})
        self.register()

    def register(self) -> None:
        for service in ({"Name": "gone"}, {"Name": "web", "Port": 80, "Check": {"TTL": "9h"}}):
            self.api.put("/v1/agent/service/register", json_body=service)
        self.api.put("/v1/agent/service/deregister/gone")
        self.report()

    def report(self) -> None:
        self.api.put("/v1/agent/check/pass/service:web", {"note": "all is well"})
        states = self._data_dir / "check-states"
        wait_until(
            lambda: states.exists() and b"all is well" in states.read_bytes(),
            "the state of the check is stored",
        )

    def everything(self) -> dict[str, Any]:
        self.wait()
        return {path: self.api.get(f"/v1/{path}").json() for path in _READS} | {
            "id": self.api.get("/v1/agent/self").json()["Config"]["NodeID"],
            "token": self._without_token.get("/v1/acl/token/self").json(),
            "keys": [path.read_text() for path in self._data_dir.glob("serf/*.keyring")],
        }
