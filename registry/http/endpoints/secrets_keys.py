"""Endpoints for the keys that encrypt secrets.

They list the keys that are needed and the servers that have them, and re-encrypt secrets with the
current key.
"""

from registry.api_objects.keys import NeededKeyObject, SecretsKeysObject, ServerKeysObject
from registry.http.api import ApiRequest, Routes
from registry.http.operations import ErrorResponse
from registry.http.requests.params import DATACENTER
from registry.http.requests.targets import validate_datacenter, write
from registry.server.secrets.calls import KeyReportCall
from registry.state.reencryption import Reencrypt

routes = Routes()

_UNDECRYPTABLE = ErrorResponse(500, 'cannot decrypt "…": …')


@routes.get("/v1/operator/secrets-keys", DATACENTER)
async def secrets_keys(request: ApiRequest) -> SecretsKeysObject:
    """List the keys that the stored secrets need, and make each server try them."""
    validate_datacenter(request)
    report = await request.caller.ask(KeyReportCall())
    return SecretsKeysObject(
        list(map(NeededKeyObject.of, report.needed)), list(map(ServerKeysObject.of, report.servers))
    )


@routes.put("/v1/operator/reencrypt", DATACENTER, _UNDECRYPTABLE, ErrorResponse(409, "…"))
async def reencrypt(request: ApiRequest) -> None:
    """Encrypt all stored secrets with the leader's present key. No value or index changes."""
    start = b""
    while start := await write(request, Reencrypt(start=start)):
        pass
