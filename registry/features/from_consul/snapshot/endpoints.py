"""`/v1/snapshot/consul`: saves the replicated state in Consul's format."""

from functools import partial
from typing import IO, Any

from registry.agent.snapshot_file import save_archive
from registry.http.api import ApiRequest, ApiResponse, Routes
from registry.http.endpoints.snapshot import SAVED, file_response
from registry.http.operations import ErrorResponse, Parameter, QueryFlag
from registry.http.requests.params import DATACENTER, STALE
from registry.state.backup.consul.exporter import Target, parse_version

routes = Routes()

_BAD_VERSION = ErrorResponse(400, "Invalid version: …")
_VERSION = Parameter(
    "version",
    "The version of the Consul that will restore the file, such as 1.8.4.",
    required=True,
    errors=(_BAD_VERSION,),
)
_OMIT = QueryFlag(
    "omit-serf-health",
    "Omit passing gossip checks, so that Consul keeps the nodes that have not joined it yet.",
)


@routes.get("/v1/snapshot/consul", DATACENTER, STALE, _VERSION, _OMIT, SAVED)
async def save_for_consul(request: ApiRequest) -> ApiResponse:
    """Return a snapshot in Consul's format. `Report` in its `meta.json` lists what was omitted."""
    try:
        target = Target(parse_version(_VERSION.of(request)), _OMIT.of(request))
    except ValueError as error:
        raise _BAD_VERSION.error(error) from error
    # Urgent, because during a switch to Consul all writes are paused until this is done.
    saved = await save_archive(
        request.caller, partial(_write, target), is_urgent=True, stale=STALE.of(request)
    )
    return file_response(saved)


def _write(*arguments: Any) -> IO[bytes]:
    # Imported here, because few agents ever need SQLite.
    from registry.features.from_consul.snapshot.export import write_consul_archive

    return write_consul_archive(*arguments)
