"""Endpoints for the keys that encrypt secrets.

They list the keys that are needed and the servers that have them, and re-encrypt secrets with the
current key.
"""

from __future__ import annotations

from registry.http.api import ApiRequest, Routes
from registry.http.operations import ErrorResponse
from registry.http.requests.params import DATACENTER
from registry.http.requests.targets import validate_datacenter, write
from registry.http.schemas.objects import ApiObject
from registry.server.secrets.calls import KeyReportCall
from registry.state.reencryption import Reencrypt

routes = Routes()

_UNDECRYPTABLE = ErrorResponse(500, 'cannot decrypt "…": …')


class NeededKeyObject(ApiObject, frozen=True):
    """A key that is needed to decrypt stored secrets.

    `Fingerprint` is the start of its SHA-256, or the name of a plugin's key service. `Secrets`
    counts the values that need it, by where they are stored.
    """

    fingerprint: str
    secrets: dict[str, int]


class ServerKeysObject(ApiObject, frozen=True):
    """The secrets keys of one server.

    `Encrypts` is the key that it encrypts with, and `Loaded` lists the keys in its key file.
    `Missing` says why it cannot use a needed key. If `Error` is set, these three are unknown.
    """

    id: str
    node: str
    voter: bool
    error: str
    encrypts: str
    loaded: tuple[str, ...]
    missing: dict[str, str]


class SecretsKeysObject(ApiObject, frozen=True):
    needed: list[NeededKeyObject]
    servers: list[ServerKeysObject]


@routes.get("/v1/operator/secrets-keys", DATACENTER)
async def secrets_keys(request: ApiRequest) -> SecretsKeysObject:
    """List the keys that the stored secrets need, and make each server try them."""
    validate_datacenter(request)
    report = await request.agent.backend.ask(KeyReportCall())
    return SecretsKeysObject(
        list(map(NeededKeyObject.of, report.needed)), list(map(ServerKeysObject.of, report.servers))
    )


@routes.put("/v1/operator/reencrypt", DATACENTER, _UNDECRYPTABLE, ErrorResponse(409, "…"))
async def reencrypt(request: ApiRequest) -> None:
    """Encrypt all stored secrets with the leader's present key. No value or index changes."""
    start = b""
    while start := await write(request, Reencrypt(start=start)):
        pass
