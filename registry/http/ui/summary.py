"""`/v1/internal/ui/summary`: totals and the latest changes, for the web UI."""

from __future__ import annotations

from typing import Final, TypedDict

import msgspec

from registry.http.api import ApiRequest, ApiResponse, Routes, json_response
from registry.http.endpoints.kv import key_json
from registry.http.operations import Answer
from registry.http.params import DATACENTER
from registry.state.catalog.queries import CountUsage
from registry.state.key_listings import COUNTED_MAX, KvCount
from registry.state.recent import LastChange, LastChanges

routes = Routes()

CHANGES_MAX: Final = 12


class ChangeObject(TypedDict):
    """`Kind` is "key", "service" or "node". Names of services and nodes are lower-case."""

    Kind: str
    Name: str
    Index: int


class TotalsObject(TypedDict):
    """Totals. `HasMoreKeys`: counting stopped at `Keys`, and there may be more."""

    Nodes: int
    Services: int
    Instances: int
    Keys: int
    HasMoreKeys: bool
    Changes: list[ChangeObject]


@routes.get("/v1/internal/ui/summary", DATACENTER, Answer(TotalsObject))
async def summary(request: ApiRequest) -> ApiResponse:
    """Return totals and the latest changes.

    Shows changes since the responding server started.
    """
    options = request.options
    read = request.agent.read
    usage = (await read(CountUsage(), options)).value
    keys = (await read(KvCount(), options)).value
    changes = (await read(LastChanges(limit=CHANGES_MAX), options)).value
    return json_response(
        {
            "Nodes": usage.nodes,
            "Services": usage.services,
            "Instances": usage.instances,
            "Keys": keys,
            "HasMoreKeys": keys == COUNTED_MAX,
            "Changes": [_shown(change) for change in changes],
        }
    )


def _shown(change: LastChange) -> dict[str, object]:
    return {"Kind": change.kind, "Name": msgspec.Raw(key_json(change.name)), "Index": change.index}
