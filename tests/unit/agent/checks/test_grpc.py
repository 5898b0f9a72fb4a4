"""gRPC checks against a real grpcio server on the loopback."""

import asyncio
import ssl
from concurrent import futures
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import StreamEnded

from registry.agent.checks.grpc import GrpcRunner
from registry.agent.outbound.dialer import ClientTls, Dialer
from registry.agent.outbound.networks import AllowedNetworks
from registry.hooks import CheckResult
from registry.values.definitions import CheckDefinition
from support.access.authorities import FileAuthority
from support.agents.probes import bound, run_once

UNKNOWN, SERVING, NOT_SERVING = b"", b"\x08\x01", b"\x08\x02"
UNHEALTHY = "gRPC application didn't report service healthy"


@pytest.fixture
def dialer():
    with closing(Dialer()) as made:
        yield made


@contextmanager
def health_server(responses, credentials=None, **options):
    """Yield the port of a server with a response for each service, and NOT_FOUND for others."""

    def check(request, context):
        service = request[2:].decode()
        if service not in responses:
            context.abort(grpc.StatusCode.NOT_FOUND, f"unknown service {service}")
        return responses[service]

    server = grpc.server(futures.ThreadPoolExecutor(max_workers=2), **options)
    method = grpc.unary_unary_rpc_method_handler(check)
    service = grpc.method_handlers_generic_handler("grpc.health.v1.Health", {"Check": method})
    server.add_generic_rpc_handlers((service,))
    if credentials:
        port = server.add_secure_port("127.0.0.1:0", credentials)
    else:
        port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        yield port
    finally:
        server.stop(None).wait()


async def check(dialer, target, **fields):
    return await run_once(bound(GrpcRunner(CheckDefinition(id="c", grpc=target, **fields)), dialer))


def contents(files, *names):
    return [Path(files[name]).read_bytes() for name in names]


def self_signed(path, key, name, days=1):
    """Write a key and a certificate with only this name into one file."""
    now = datetime.now(UTC)
    subject = x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, "test")])
    end = now + timedelta(days=days)
    builder = x509.CertificateBuilder(
        subject, subject, key.public_key(), 1, end - timedelta(2), end
    )
    builder = builder.add_extension(x509.SubjectAlternativeName([name]), critical=False)
    digest = None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    path.write_bytes(private + builder.sign(key, digest).public_bytes(pem))
    return path


@asynccontextmanager
async def tls_front(identity, ports):
    """Yield the address of a proxy that ends TLS, and chooses the port by the server name."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(identity)
    context.set_alpn_protocols(["h2"])
    context.sni_callback = lambda connection, name, _: setattr(connection, "name", name)

    async def copy(reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(4096):
                writer.write(data)

    async def serve(reader, writer):
        port = ports[writer.get_extra_info("ssl_object").name]
        inner_reader, inner_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, inner_writer), copy(inner_reader, writer))

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


@pytest.mark.parametrize(
    ("service", "result"),
    [
        ("", CheckResult("passing", "gRPC check {}: success")),
        ("/web", CheckResult("passing", "gRPC check {}: success")),
        ("/a/é", CheckResult("passing", "gRPC check {}: success")),
        ("/further-field", CheckResult("passing", "gRPC check {}: success")),
        ("/down", CheckResult("critical", UNHEALTHY)),
        ("/unknown", CheckResult("critical", UNHEALTHY)),
        ("/malformed", CheckResult("critical", UNHEALTHY)),
        ("/ü%", CheckResult("critical", "rpc error: code = NotFound desc = unknown service ü%")),
    ],
)
async def test_the_status_of_the_service_decides(dialer, service, result):
    responses = dict.fromkeys(("", "web", "a/é"), SERVING)
    responses |= {"down": NOT_SERVING, "unknown": UNKNOWN, "malformed": b"\x08\x80"}
    responses["further-field"] = b"\x12\x03abc" + SERVING
    with health_server(responses) as port:
        target = f"127.0.0.1:{port}{service}"
        assert await check(dialer, target) == CheckResult(
            result.status, result.output.format(target)
        )


@pytest.mark.parametrize("host", ["", "localhost"])
async def test_a_target_without_a_host_is_on_this_host(dialer, host):
    with health_server({"": SERVING}) as port:
        assert (await check(dialer, f"{host}:{port}")).status == "passing"


@pytest.mark.parametrize("compression", [grpc.Compression.Gzip, grpc.Compression.Deflate])
async def test_a_server_that_compresses_its_responses_passes(dialer, compression):
    response = b"\x12\x7f" + b"a" * 127 + SERVING
    with health_server({"": response}, compression=compression) as port:
        assert (await check(dialer, f"127.0.0.1:{port}")).status == "passing"


@pytest.mark.parametrize("target", ["127.0.0.1:9", "127.0.0.1"])
async def test_a_target_that_cannot_be_reached_is_unavailable(dialer, target):
    result = await check(dialer, target)
    assert result.status == "critical"
    assert result.output.startswith("rpc error: code = Unavailable desc = dial tcp")


@pytest.mark.parametrize("networks", [None, AllowedNetworks(["127.0.0.1/32"])])
async def test_an_unknown_certificate_passes_only_without_verification(dialer, tmp_path, networks):
    dialer.networks = networks
    files = FileAuthority(tmp_path).issue("localhost")
    identity = contents(files, "key_file", "cert_file")
    with health_server({"": SERVING}, grpc.ssl_server_credentials([identity])) as port:
        target = f"127.0.0.1:{port}"
        assert (await check(dialer, target, grpc_use_tls=True)).status == "critical"
        assert (await check(dialer, target)).status == "critical"
        result = await check(dialer, target, grpc_use_tls=True, tls_skip_verify=True)
        assert result == CheckResult("passing", f"gRPC check {target}: success")


@pytest.mark.parametrize("is_mutual", [False, True])
async def test_it_has_the_certificates_of_other_checks(dialer, tmp_path, monkeypatch, is_mutual):
    files = FileAuthority(tmp_path).issue("localhost")
    if is_mutual:
        dialer.configure(ClientTls(files["ca_file"], "", files["cert_file"], files["key_file"]))
    else:
        monkeypatch.setenv("SSL_CERT_FILE", files["ca_file"])
    ca, *identity = contents(files, "ca_file", "key_file", "cert_file")
    with health_server(
        {"": SERVING}, grpc.ssl_server_credentials([identity], ca, is_mutual)
    ) as port:
        for name, status in (("localhost", "passing"), ("other", "critical")):
            result = await check(
                dialer, f"127.0.0.1:{port}", grpc_use_tls=True, tls_server_name=name
            )
            assert result.status == status, result.output


@pytest.mark.parametrize(("name", "status"), [("alive.test", "passing"), ("dead.test", "critical")])
async def test_behind_a_shared_front_it_asks_the_named_service(dialer, tmp_path, name, status):
    key = ec.generate_private_key(ec.SECP256R1())
    identity = self_signed(tmp_path / "front.pem", key, x509.DNSName("alive.test"))
    with health_server({"": SERVING}) as alive, health_server({"": NOT_SERVING}) as dead:
        async with tls_front(identity, {"alive.test": alive, "dead.test": dead}) as target:
            tls = {"grpc_use_tls": True, "tls_skip_verify": True, "tls_server_name": name}
            assert (await check(dialer, target, **tls)).status == status


@pytest.mark.parametrize("kind", ["only a URI", "Ed25519", "expired"])
async def test_without_verification_any_certificate_passes(dialer, tmp_path, kind):
    key = ed25519.Ed25519PrivateKey.generate()
    if kind != "Ed25519":
        key = ec.generate_private_key(ec.SECP256R1())
    name = x509.DNSName("web.test")
    if kind == "only a URI":
        name = x509.UniformResourceIdentifier("spiffe://shop.test/web")
    identity = self_signed(tmp_path / "web.pem", key, name, days=-1 if kind == "expired" else 1)
    with health_server({"": SERVING}) as port:
        async with tls_front(identity, {None: port, "web.test": port}) as target:
            result = await check(dialer, target, grpc_use_tls=True, tls_skip_verify=True)
            assert result.status == "passing", result.output


@pytest.mark.parametrize(
    ("status", "trailers", "output"),
    [
        ("200", [("grpc-status", "0")], "gRPC check"),
        ("200", [("grpc-status", "13")], "rpc error: code = Internal"),
        ("200", [("grpc-status", "99")], "rpc error: code = Unknown"),
        (
            "200",
            [("other", "0")],
            "rpc error: code = Unknown desc = the response has HTTP status 200",
        ),
        (
            "503",
            [("other", "0")],
            "rpc error: code = Unknown desc = the response has HTTP status 503",
        ),
        ("200", None, "rpc error: code = Unavailable desc = the server reset the stream"),
    ],
)
async def test_a_healthy_message_counts_only_if_the_call_succeeds(dialer, status, trailers, output):
    async def serve(reader, writer):
        connection = H2Connection(H2Configuration(client_side=False))
        connection.initiate_connection()
        with closing(writer):
            while data := await reader.read(4096):
                if any(isinstance(event, StreamEnded) for event in connection.receive_data(data)):
                    connection.send_headers(1, [(":status", status)])
                    connection.send_data(1, b"\0\0\0")
                    connection.send_data(1, b"\0\2" + SERVING)
                    if trailers:
                        connection.send_headers(1, trailers, end_stream=True)
                    else:
                        connection.reset_stream(1)
                writer.write(connection.data_to_send())

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        result = await check(dialer, f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
    assert result.output.startswith(output)
