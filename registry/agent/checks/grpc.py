"""gRPC checks: one call of the health protocol (grpc.health.v1) over HTTP/2."""

import asyncio
import struct
import zlib
from functools import partial
from urllib.parse import unquote

from registry.agent.checks.base import BoundRunner, builtin_type
from registry.agent.checks.tcp import connect, dial_text
from registry.agent.outbound.overload import own_time
from registry.config import check_types
from registry.hooks import CheckResult
from registry.runtime.tasks import import_in_thread
from registry.values.catalog import CRITICAL, PASSING

#: Precedes a message: whether it is compressed, and its length.
_PREFIX = struct.Struct("!?I")
_MESSAGE_BYTES_MAX = 32 * 1024
_SERVING = 1

#: The name of each value of `grpc-status`, as Consul prints it.
_CODES = {
    str(number).encode(): name
    for number, name in enumerate(
        "OK Canceled Unknown InvalidArgument DeadlineExceeded NotFound AlreadyExists "  # noqa: SIM905
        "PermissionDenied ResourceExhausted FailedPrecondition Aborted OutOfRange Unimplemented "
        "Internal Unavailable DataLoss Unauthenticated".split()
    )
}


class GrpcRunner(BoundRunner):
    """Makes one call on a new connection. The caller sets the deadline."""

    async def run(self) -> CheckResult:
        with own_time():
            await import_in_thread("registry.agent.outbound.http2")
            await import_in_thread("google.protobuf.wrappers_pb2")
        from registry.agent.outbound import http2

        address, _, service = self.definition.grpc.partition("/")
        reader = asyncio.StreamReader()
        protocol = partial(asyncio.StreamReaderProtocol, reader)
        tls = self.definition.grpc_use_tls
        try:
            writer, _ = await connect(self, protocol, address, tls=tls, alpn="h2")
        except (OSError, ValueError) as error:
            return _failure("Unavailable", dial_text(address, error))
        try:
            fields, body = await http2.request(
                reader, writer, self._headers(address), _request(service)
            )
        except (OSError, ValueError) as error:
            return _failure("Unavailable", str(error))
        finally:
            writer.close()
        if b"grpc-status" not in fields:  # a proxy has responded, or a server of plain HTTP
            status = fields[b":status"].decode(errors="replace")
            return _failure("Unknown", f"the response has HTTP status {status}, and no gRPC status")
        if (code := _CODES.get(fields[b"grpc-status"], "Unknown")) != "OK":
            return _failure(code, unquote(fields.get(b"grpc-message", b"")))
        if not _is_serving(body):
            return CheckResult(CRITICAL, "gRPC application didn't report service healthy")
        return CheckResult(PASSING, f"gRPC check {self.definition.grpc}: success")

    def timed_out(self, timeout_ns: int) -> CheckResult:
        return _failure("DeadlineExceeded", "context deadline exceeded")

    def _headers(self, address: str) -> dict[str, str]:
        """A shared proxy routes by `:authority`, so that is the name which TLS has asked for."""
        tls = self.definition.grpc_use_tls
        authority = f"localhost{address}" if address.startswith(":") else address
        return {
            ":method": "POST",
            ":scheme": "https" if tls else "http",
            ":path": "/grpc.health.v1.Health/Check",
            ":authority": (tls and self.definition.tls_server_name) or authority,
            "content-type": "application/grpc",
            "grpc-accept-encoding": "identity,deflate,gzip",
            "te": "trailers",
        }


def _request(service: str) -> bytes:
    """`HealthCheckRequest` has one string with the number 1, as protobuf's `StringValue` does."""
    from google.protobuf.wrappers_pb2 import StringValue

    message: bytes = StringValue(value=service).SerializeToString()
    return _PREFIX.pack(False, len(message)) + message


def _is_serving(body: bytes) -> bool:
    """`HealthCheckResponse` has one enum with the number 1, which `Int32Value` decodes."""
    from google.protobuf.message import DecodeError
    from google.protobuf.wrappers_pb2 import Int32Value

    message = body[_PREFIX.size :]
    try:
        is_compressed, length = _PREFIX.unpack_from(body)
        if length != len(message):
            return False
        if is_compressed:  # with 32, zlib takes the headers of both deflate and gzip
            message = zlib.decompressobj(32 + zlib.MAX_WBITS).decompress(
                message, _MESSAGE_BYTES_MAX
            )
        status: int = Int32Value.FromString(message).value
    except struct.error, zlib.error, DecodeError:
        return False
    return status == _SERVING


def _failure(code: str, description: str) -> CheckResult:
    return CheckResult(CRITICAL, f"rpc error: code = {code} desc = {description}")


CHECK_TYPE = builtin_type(check_types.GRPC, GrpcRunner, type_name="grpc")
