"""`/v1/status`: the leader, the other Raft peers, and whether this agent is ready."""

from msgspec.structs import replace

from registry.calls.cluster import FactsCall, ReadyCall
from registry.errors import Unavailable
from registry.http.api import ApiRequest, ApiResponse, Routes, text_response
from registry.http.operations import PLAIN_TEXT, TEXT, TEXT_MEDIA, SuccessResponse
from registry.http.requests.params import READ

routes = Routes()


@routes.get("/v1/status/leader", *READ)
async def leader(request: ApiRequest) -> str:
    """Return the address of the leader, or an empty text."""
    return (await replace(request.caller, token="").ask(FactsCall())).leader_address


@routes.get("/v1/status/peers", *READ)
async def peers(request: ApiRequest) -> list[str]:
    """List the addresses of the servers that take part in consensus."""
    return (await replace(request.caller, token="").ask(FactsCall())).peer_addresses


@routes.get(
    "/v1/status/ready",
    PLAIN_TEXT,
    SuccessResponse(TEXT, "Why the agent is not ready", 503, (TEXT_MEDIA,)),
)
async def ready(request: ApiRequest) -> ApiResponse:
    """Tell a readiness probe whether this agent reaches a leader.

    A server must also be healthy enough for `ok-to-stop` to count it.
    """
    agent = request.agent
    call = ReadyCall(server_id=agent.node_id if agent.config.server else "")
    try:
        problem = await replace(request.caller, token="").ask(call)
    except Unavailable:  # hide the error: it may name hosts, and the caller has no token
        problem = "cannot reach a leader"
    if problem:
        return text_response(f"This agent {problem}.", status=503)
    return text_response("This agent is ready.")
