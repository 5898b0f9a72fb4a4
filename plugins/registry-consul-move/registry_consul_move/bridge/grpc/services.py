"""The gRPC methods of the bridge."""

from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from registry.errors import Overloaded
from registry.hooks import PluginContext, ServerConnection

from ..caller import ConsulClient
from ..messages import RATE_LIMITED
from ..methods import counted
from ..methods.call import Call, CallError
from .schema import Transfer, Transferred
from .subscription import subscribe
from .transport import Request, Send, Transport


async def _transfer_leader(call: Call, body: bytes, send: Send) -> None:
    chosen = [("id", server)] if (server := Transfer.FromString(body).id) else []
    await call.send("POST", "/v1/operator/raft/transfer-leader", "", chosen)
    await send([Transferred(success=True).SerializeToString()])


_METHODS: Final = {
    "/subscribe.StateChangeSubscription/Subscribe": subscribe,
    "/hashicorp.consul.internal.operator.OperatorService/TransferLeader": _transfer_leader,
}


async def serve_grpc(
    context: PluginContext, caller: ConsulClient, connection: ServerConnection, received: bytes
) -> None:
    """Serve a gRPC connection. `received` has the bytes that arrived after its first byte."""
    answer = partial(_answer, Call(context, caller, {}), connection)
    await Transport(connection, caller.memory, answer).run(received)


async def _answer(call: Call, connection: ServerConnection, request: Request, send: Send) -> None:
    method = _METHODS.get(request.path)
    name = request.path.rpartition("/")[2][:100]
    with counted(call.context, call.caller, name if method else "unknown"):
        if method is None:
            absent = "cluster peering, the service mesh and the resource API"
            raise CallError(f"{name} is not served: {absent} are not part of this registry", 501)
        work = partial(method, call.having(Token=request.token), request.body, send)
        try:
            await connection.call(len(request.body), work, blocks=method is subscribe)
        except DecodeError as error:
            raise CallError("the request is not valid protobuf", 400) from error
        except Overloaded as error:
            raise CallError(f"{RATE_LIMITED}: {error}", 429) from error
