"""The identity that an auth method finds reaches the other plugins."""

from __future__ import annotations

from collections.abc import Sequence

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from registry.hooks import (
    AuthMethod,
    HttpCall,
    HttpRoute,
    Identity,
    KvValidator,
    KvWrite,
    WriteRefused,
    hookimpl,
)
from registry.testing.change_recorder import ChangeRecorder
from registry.testing.pytest_plugin import StartAgent

pytest_plugins = ["registry.testing.pytest_plugin"]


class Names:
    """Identifies clients by a header. Only clients with a role may write."""

    @hookimpl
    def registry_auth_methods(self) -> list[AuthMethod]:
        return [AuthMethod(name="names", authenticate=self.authenticate)]

    @hookimpl
    def registry_kv_validators(self) -> list[KvValidator]:
        return [KvValidator(name="writers", validate=self.validate)]

    @hookimpl
    def registry_http_routes(self) -> list[HttpRoute]:
        return [HttpRoute(Route("/v1/whoami", self.whoami))]

    async def authenticate(self, call: HttpCall) -> Identity | None:
        name = call.headers.get("x-name")
        return Identity(name, ("writer",) if name == "alice" else ()) if name else None

    async def validate(self, writes: Sequence[KvWrite]) -> None:
        (write,) = writes
        identity = write.origin.identity if write.origin else None
        if identity is None or "writer" not in identity.roles:
            raise WriteRefused(f"{identity.name if identity else 'nobody'} may not write", 403)

    async def whoami(self, request: Request) -> Response:
        return PlainTextResponse(request.user.name if request.user else "nobody")


def test_routes_validators_and_sinks_know_the_identity(
    registry_agent: StartAgent, change_recorder: ChangeRecorder
) -> None:
    client = registry_agent({"names": Names(), "recorder": change_recorder}).client
    alice, bob = {"X-Name": "alice"}, {"X-Name": "bob"}
    assert client.get("/v1/whoami").text == "nobody"
    assert client.get("/v1/whoami", headers=bob).text == "bob"
    operation = {"KV": {"Verb": "set", "Key": "b", "Value": ""}}
    for headers, reason in (({}, "nobody may not write"), (bob, "bob may not write")):
        refused = client.put("/v1/kv/a", headers=headers, body=b"1", accept=(403,))
        assert refused.text == reason
        refused = client.put("/v1/txn", headers=headers, json_body=[operation], accept=(403,))
        assert refused.text == reason
    client.put("/v1/kv/a", headers=alice, body=b"1")
    client.put("/v1/txn", headers=alice, json_body=[operation])
    node = {"Node": "n", "Address": "192.0.2.1"}
    client.put("/v1/catalog/register", headers=alice, json_body=node)
    for kind, key in (("kv", "a"), ("kv", "b"), ("node", "n")):
        origin = change_recorder.wait_for_key(key, kind=kind).origin
        assert origin is not None
        assert origin.identity == Identity("alice", ("writer",))
