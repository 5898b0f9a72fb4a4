"""gRPC checks: the standard health protocol (grpc.health.v1)."""

import asyncio
import re
import ssl
from contextlib import closing
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from registry.agent.checks.base import BoundRunner
from registry.agent.checks.tcp import connect, split_address
from registry.agent.outbound.check_tls import accept_dated_servers, tls_error_text
from registry.agent.outbound.overload import own_time, raise_if_exhausted, raise_if_out_of_files
from registry.config import check_types
from registry.errors import Overloaded
from registry.hooks import CheckResult
from registry.runtime.network_defaults import new_context
from registry.runtime.tasks import import_in_thread
from registry.values.catalog import CRITICAL, PASSING
from registry.values.definitions import CheckDefinition

if TYPE_CHECKING:
    import grpc.aio  # type: ignore[import-untyped]

#: Matches grpcio's message for "out of local ports", which has no error code. Only for IPv4: with
#: IPv6 the same text may mean that the host has no suitable address.
_NO_LOCAL_PORT = re.compile(r"failed to connect to all .* ipv4:.*assign requested address")


class GrpcRunner(BoundRunner):
    """Makes one call on a new connection. The caller sets the deadline."""

    def __init__(self, definition: CheckDefinition) -> None:
        """Raises `ValueError` if the extra `grpc` is not installed."""
        if find_spec("grpc_health") is None:
            raise ValueError("gRPC checks need further packages: install registry-agent[grpc]")
        super().__init__(definition)
        self._given = definition.grpc
        self._target, _, self._service = definition.grpc.partition("/")
        self._use_tls = definition.grpc_use_tls
        self._skip_verify = definition.tls_skip_verify
        self._server_name = definition.tls_server_name

    async def run(self) -> CheckResult:
        raise_if_out_of_files()  # grpcio aborts the process if no file descriptor is free
        # Importing grpcio takes 0.1 s and some MiB, so only agents with gRPC checks do it.
        with own_time():
            await import_in_thread("grpc_health.v1.health_pb2_grpc")
        result = await self._call(pins=self._skip_verify)
        if "CERTIFICATE_VERIFY_FAILED" in result.output and self._use_tls and not self._skip_verify:
            # grpcio has its own list of authorities, so verify as the other checks do.
            return await self._call(pins=True)
        return result

    async def _call(self, *, pins: bool) -> CheckResult:
        import grpc.aio
        from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
        from grpc_health.v1.health_pb2_grpc import HealthStub

        try:
            channel = await self._connect(pins)
        except (OSError, ValueError) as error:
            raise_if_exhausted(error)
            reason = tls_error_text(error) if isinstance(error, ssl.SSLError) else error
            return CheckResult(CRITICAL, f"rpc error: code = Unavailable desc = {reason}")
        try:
            response = await HealthStub(channel).Check(HealthCheckRequest(service=self._service))
        except grpc.aio.AioRpcError as error:
            if error.code() == grpc.StatusCode.UNAVAILABLE:
                raise_if_out_of_files()
                if _NO_LOCAL_PORT.match(error.details() or ""):
                    raise Overloaded("no local port is free") from error
            code = error.code().name.title().replace("_", "")
            return CheckResult(CRITICAL, f"rpc error: code = {code} desc = {error.details()}")
        finally:
            await channel.close()
        # grpcio returns None for a response that it cannot decode.
        if response is not None and response.status == HealthCheckResponse.SERVING:
            return CheckResult(PASSING, f"gRPC check {self._given}: success")
        return CheckResult(CRITICAL, "gRPC application didn't report service healthy")

    def timed_out(self, timeout_ns: int) -> CheckResult:
        reason = "rpc error: code = DeadlineExceeded desc = context deadline exceeded"
        return CheckResult(CRITICAL, reason)

    async def _connect(self, pins: bool) -> grpc.aio.Channel:
        import grpc

        # A proxy in the environment must not change which target is checked.
        options: list[tuple[str, Any]] = [("grpc.enable_http_proxy", 0)]
        target = self._target
        if self.context.dialer.networks:
            target = await self._resolved_target()
            if not (self._use_tls and (self._skip_verify or self._server_name)):
                options.append(("grpc.default_authority", self._target))
        if not self._use_tls:
            return grpc.aio.insecure_channel(target, options=options)
        files = self.context.dialer.tls
        with own_time():
            roots, *identity = await asyncio.to_thread(files.read) if files else (None, None, None)
        name = self._server_name
        if pins:
            roots = await self._presented_certificate()
            if self._skip_verify:
                name = await self._name_of(roots)
        if name:
            options.append(("grpc.ssl_target_name_override", name))
        credentials = grpc.ssl_channel_credentials(roots, *identity)
        return grpc.aio.secure_channel(target, credentials, options=options)

    async def _resolved_target(self) -> str:
        """Resolve the target to addresses that checks may reach, in grpcio's syntax.

        Given the plain name, grpcio would resolve it without that restriction, or open a Unix
        socket.
        """
        host, port = split_address(self._target)
        addresses = await self.context.dialer.resolve(host)
        mapped = (each if ":" in each else f"::ffff:{each}" for each in addresses)
        return "ipv6:" + ",".join(f"[{each}]:{port}" for each in mapped)

    async def _presented_certificate(self) -> bytes:
        """Return the target's certificate (PEM), verified unless the definition skips that.

        grpcio cannot skip its own verification, but it can trust exactly this certificate.
        """
        transport, _ = await connect(self, asyncio.Protocol, self._target, tls=True, alpn="h2")
        with closing(transport):
            certificate = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
        return ssl.DER_cert_to_PEM_cert(certificate).encode()

    async def _name_of(self, certificate: bytes) -> str:
        """Return a name in the target's certificate. Python decodes only what it has verified."""
        dialer = self.context.dialer
        context = new_context()
        context.check_hostname = False
        accept_dated_servers(context)
        context.load_verify_locations(cadata=certificate.decode())
        if dialer.tls:
            with own_time():
                await asyncio.to_thread(dialer.tls.load_certificate, context)
        address = split_address(self._target)
        transport, _ = await dialer.connect(asyncio.Protocol, *address, context, self._server_name)
        with closing(transport):
            return _name_in(transport.get_extra_info("peercert"))


def _name_in(cert: dict[str, Any]) -> str:
    names = [
        value for kind, value in cert.get("subjectAltName", ()) if kind in ("DNS", "IP Address")
    ]
    common = [
        value for part in cert.get("subject", ()) for key, value in part if key == "commonName"
    ]
    return str(next(iter(names + common), ""))


CHECK_TYPE = check_types.GRPC.run_by(GrpcRunner, type_name="grpc")
