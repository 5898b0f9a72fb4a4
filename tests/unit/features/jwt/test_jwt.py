"""The built-in login type: signatures, claims, its configuration, and keys from a URL."""

import asyncio
import hmac
import json
from collections.abc import Iterator
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from jwt.utils import base64url_encode

from registry.features.jwt import key_sets
from registry.features.jwt.claims import accepted_claims, valid_claims
from registry.features.jwt.issuer_requests import DOCUMENT_BYTES_MAX
from registry.features.jwt.key_sets import TTL_S, RemoteKeySet
from registry.features.jwt.login import JwtLogin
from registry.features.jwt.settings import read_settings
from registry.hooks import LoginClaims, LoginRefused
from registry.testing.command_line import Stub
from support.access.issuer import Issuer

ISSUER = Issuer()
STRANGER = Issuer()
WEB = LoginClaims(values={"name": "web"}, subject="web")
NOW = 10_000


@pytest.fixture(scope="module")
def server() -> Iterator[Stub]:
    with Stub() as stub:
        yield stub


def publish(server: Stub, *keys: Any) -> dict[str, Any]:
    """Serve these keys, and return the configuration that uses them."""
    server.requests.clear()
    server.answer("GET /keys", {"keys": list(keys)})
    return {"JWKSURL": f"http://{server.address}/keys", "ClaimMappings": {"sub": "name"}}


async def test_each_kind_of_key(server: Stub) -> None:
    rsa_key = rsa.generate_private_key(65537, 2048)
    issuers = [
        ISSUER,
        Issuer("RS256", rsa_key),
        Issuer("PS512", rsa_key),
        Issuer("ES384", ec.derive_private_key(197, ec.SECP384R1())),  # x begins with a zero byte
        Issuer("EdDSA", ed25519.Ed25519PrivateKey.generate()),
    ]
    static = ISSUER.config | {"JWTValidationPubKeys": [each.pem for each in issuers]}
    login = JwtLogin()
    for config in (static, publish(server, {"kty": "new"}, *(each.jwk for each in issuers))):
        for issuer in issuers:
            assert await login.verify(config, issuer.token()) == WEB
        with pytest.raises(LoginRefused, match="no known key"):
            await login.verify(config | {"JWTSupportedAlgs": ["RS256"]}, ISSUER.token())


def with_header(header: str) -> str:
    """A token whose signature is an HMAC with the issuer's public key as the secret."""
    text = base64url_encode(header.encode()) + b"." + ISSUER.token().split(".")[1].encode()
    signature = hmac.digest(ISSUER.pem.encode(), text, "sha256")
    return (text + b"." + base64url_encode(signature)).decode()


FORGED = {
    "another key": STRANGER.token(),
    "its key in the header": STRANGER.token(jwk=STRANGER.jwk),
    "other claims": ISSUER.token("db").rpartition(".")[0] + "." + ISSUER.token().split(".")[2],
    "no signature": with_header('{"alg":"none"}').rpartition(".")[0] + ".",
    "public key as a secret": with_header('{"alg":"HS256"}'),
    "algorithm of another key": with_header('{"alg":"RS256"}'),
    "algorithm is a list": with_header('{"alg":[]}'),
    "deep header": with_header("[" * 5000),
    "unknown extension": ISSUER.token(crit=["x"], x=1),
    "not ASCII": "é.é.é",
}


@pytest.mark.parametrize("name", FORGED)
async def test_forged_tokens_are_refused(name: str) -> None:
    with pytest.raises(LoginRefused, match=r"no known key|error parsing token"):
        await JwtLogin().verify(ISSUER.config, FORGED[name])


def claims_of(claims: Any, config: dict[str, Any]) -> LoginClaims:
    return accepted_claims(json.dumps(claims).encode(), read_settings(ISSUER.config | config), NOW)


@pytest.mark.parametrize(
    ("config", "good", "bad", "reason"),
    [
        ({}, {"exp": NOW - 59}, {"exp": NOW - 60}, "expired"),
        ({}, {"exp": NOW}, {"exp": 0}, "expired"),
        ({}, {"iat": NOW - 209}, {"iat": NOW - 210}, "expired"),
        ({}, {"nbf": NOW + 60}, {"nbf": NOW + 61}, "not valid yet"),
        ({}, {"exp": NOW}, {"exp": "never"}, "error parsing"),
        ({}, {"exp": NOW}, {"exp": float("nan")}, "error parsing"),
        ({}, {"exp": NOW}, {"exp": 10**400}, "error parsing"),
        ({}, {}, {"iat": None}, "no issue time"),
        ({}, {}, {"aud": "others"}, "aud claim"),
        ({}, {}, {"sub": {"a": 1}}, "not a string"),
        ({"ClockSkewLeeway": -1}, {"exp": NOW + 1}, {"exp": NOW}, "expired"),
        ({"ExpirationLeeway": "1h"}, {"iat": NOW - 3600}, {"iat": NOW - 3660}, "expired"),
        (
            {"NotBeforeLeeway": "1s"},
            {"iat": None, "exp": NOW + 61},
            {"iat": None, "exp": NOW + 62},
            "no iat or nbf claim.*NotBeforeLeeway",
        ),
        ({"boundissuer": "abc"}, {"iss": "abc"}, {"iss": "ab"}, "iss claim"),
        (
            {"BoundIssuer": "https://accounts.google.com"},
            {"iss": "accounts.google.com"},
            {"iss": "http://accounts.google.com"},
            "iss claim",
        ),
        ({"BoundIssuer": "https://a.b"}, {"iss": "https://a.b"}, {"iss": "a.b"}, "iss claim"),
        ({"BoundAudiences": ["us"]}, {"aud": ["others", "us"]}, {}, "aud claim"),
    ],
)
def test_times_issuer_and_audience(config: Any, good: Any, bad: Any, reason: str) -> None:
    usual = {"sub": "web", "iat": NOW - 100}
    assert claims_of(usual | good, config) == WEB
    with pytest.raises(LoginRefused, match=reason):
        claims_of(usual | bad, config)


def test_only_google_may_leave_out_the_scheme_of_its_discovery_url() -> None:
    def validate(host: str) -> object:
        settings = read_settings({"OIDCDiscoveryURL": f"https://{host}"})
        return valid_claims(json.dumps({"iat": NOW, "iss": host}).encode(), settings, NOW)["iss"]

    assert validate("accounts.google.com") == "accounts.google.com"
    with pytest.raises(LoginRefused, match="iss claim"):
        validate("login.example.com")


def test_pointers_reach_nested_claims() -> None:
    mappings = {"/a~1b/1/c": "found", "/a~1b/2": "beyond", "/iat/x": "below"}
    claims = claims_of({"iat": NOW, "a/b": [0, {"c": 10.0}]}, {"ClaimMappings": mappings})
    assert claims.values == {"found": "10"}


@pytest.mark.parametrize(
    ("config", "reason"),
    [
        (
            {"OIDCDiscoveryURL": "https://a", "OIDCDiscoveryCACert": "x"},
            "'OIDCDiscoveryCACert' is not a cert",
        ),
        ({"JWKSURL": "file:///etc/passwd"}, "must be an http"),
        ({"JWKSURL": "http://a:99999"}, "check its host and port"),
        ({"JWKSURL": "http://a", "JWKSCACert": "x"}, "with https"),
        ({"JWKSURL": "https://a", "JWKSCACert": "x"}, "not a certificate"),
        ({"JWKSURL": "https://a", "ClockSkewLeeway": "soon"}, "error decoding config"),
        ({"JWKSURL": "https://a", "BoundAudience": ["us"]}, "unknown field"),
    ],
)
async def test_invalid_configurations(config: dict[str, Any], reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        await JwtLogin().value_names(config)


async def test_a_short_rsa_key_is_refused() -> None:
    with pytest.raises(ValueError, match="at least 2048 bits"):
        await JwtLogin().value_names(Issuer("RS256", rsa.generate_private_key(65537, 1024)).config)


async def test_keys_rotate(server: Stub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_sets, "FETCH_PAUSE_S", 0)
    login = JwtLogin()
    assert await login.verify(publish(server, ISSUER.jwk), ISSUER.token()) == WEB
    config = publish(server, STRANGER.jwk, ISSUER.jwk | {"use": "enc"})
    assert await login.verify(config, STRANGER.token()) == WEB
    with pytest.raises(LoginRefused, match="no known key"):
        await login.verify(config, ISSUER.token())


async def test_keys_are_discovered(server: Stub) -> None:
    url = f"http://{server.address}/realm"
    provider = {"issuer": url, "jwks_uri": publish(server, ISSUER.jwk)["JWKSURL"]}
    config = {"OIDCDiscoveryURL": url, "ClaimMappings": {"sub": "name"}}
    server.answer("GET /realm/.well-known/openid-configuration", provider)
    assert await JwtLogin().verify(config, ISSUER.token(issuer=url)) == WEB
    with pytest.raises(LoginRefused, match="iss claim does not match"):
        await JwtLogin().verify(config, ISSUER.token(issuer=f"{url}2"))
    server.answer("GET /realm/.well-known/openid-configuration", provider | {"issuer": "other"})
    with pytest.raises(LoginRefused, match="no usable keys"):
        await JwtLogin().verify(config, ISSUER.token(issuer=url))


async def test_forged_tokens_do_not_flood_the_issuer(server: Stub) -> None:
    login = JwtLogin()
    config = publish(server, ISSUER.jwk)
    attempts = [login.verify(config, STRANGER.token()) for _ in range(20)]
    results = await asyncio.gather(*attempts, return_exceptions=True)
    assert ({*map(type, results)}, len(server.requests)) == ({LoginRefused}, 1)


@pytest.mark.parametrize(
    ("status", "length", "logged"),
    [(302, 0, "status 302"), (200, 1, "not a key set"), (200, DOCUMENT_BYTES_MAX + 1, "longer")],
)
async def test_old_keys_end_while_the_issuer_fails(
    server: Stub, caplog: pytest.LogCaptureFixture, status: int, length: int, logged: str
) -> None:
    now_s = 0.0
    remote = RemoteKeySet(publish(server, ISSUER.jwk)["JWKSURL"], "", lambda: now_s)
    keys = await remote.refreshed()
    server.answers["GET /keys"] = (status, b"x" * length)
    now_s = TTL_S - 1
    assert await remote.refreshed() == keys
    assert logged in caplog.text
    now_s = TTL_S
    with pytest.raises(LoginRefused, match="no usable keys"):
        await remote.refreshed()


async def test_a_client_that_disconnects_does_not_stop_the_fetch(server: Stub) -> None:
    remote = RemoteKeySet(publish(server, ISSUER.jwk)["JWKSURL"], "", lambda: 0)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await remote.refreshed()
    assert (len(await remote.refreshed()), len(server.requests)) == (1, 1)
