"""Verifies the token of a service account: the API of its Kubernetes cluster reviews it.

Source:
https://kubernetes.io/docs/reference/kubernetes-api/authentication-resources/token-review-v1/
"""

import asyncio
import logging
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple, TypedDict
from urllib.parse import quote, urlsplit

import msgspec

from registry.hooks import LoginClaims, LoginRefused
from registry.redaction import redact_url
from registry.runtime import start_state
from registry.runtime.network_defaults import trusting_context
from registry.runtime.tasks import import_in_thread
from registry.values.acl import HIDDEN

logger = logging.getLogger("registry.server")

#: The time limit for each of the two requests of a login.
TIMEOUT_S: Final = 4.0

#: The files that Kubernetes gives to a pod.
SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")

_KEYS: Final = ("Host", "CACert", "ServiceAccountJWT")
#: An annotation of a service account that replaces its name in binding rules.
_NAME_ANNOTATION: Final = "consul.hashicorp.com/service-name"


class _ServiceAccount(TypedDict):
    namespace: str
    name: str
    uid: str


class Claims(TypedDict):
    """The claims of a Kubernetes login that binding rules can use."""

    serviceaccount: _ServiceAccount


class _Settings(NamedTuple):
    host: str
    trust: ssl.SSLContext
    token: str
    audiences: list[str]  # if empty, the API server's own audience applies


class _User(msgspec.Struct):
    username: str = ""
    uid: str = ""


class _Status(msgspec.Struct):
    authenticated: bool = False
    audiences: list[str] = []
    user: _User = msgspec.field(default_factory=_User)


class _Metadata(msgspec.Struct):
    annotations: dict[str, str] = {}


class _ApiObject(msgspec.Struct):
    """The parts of a token review or a service account that a login needs."""

    status: _Status = msgspec.field(default_factory=_Status)
    metadata: _Metadata = msgspec.field(default_factory=_Metadata)


async def value_names(config: Mapping[str, Any]) -> list[str]:
    await asyncio.to_thread(_settings, config)
    return list(_ServiceAccount.__annotations__)


async def verify(config: Mapping[str, Any], bearer_token: str) -> LoginClaims:
    if not bearer_token:
        raise LoginRefused("missing jwt")
    settings, status = await _review(config, bearer_token)
    # Check the audiences here too, because some Kubernetes authenticators ignore the requested
    # audiences.
    is_for_us = not settings.audiences or not set(settings.audiences).isdisjoint(status.audiences)
    match status.user.username.split(":"):
        case ["system", "serviceaccount", namespace, name] if status.authenticated and is_for_us:
            path = f"/api/v1/namespaces/{quote(namespace, '')}/serviceaccounts/{quote(name, '')}"
            account = await _request(settings, path)
            name = account.metadata.annotations.get(_NAME_ANNOTATION) or name
            return LoginClaims(
                values={"namespace": namespace, "name": name, "uid": status.user.uid},
                subject=status.user.username,
            )
    raise LoginRefused("the bearer token is not a valid token of a service account")


async def probe(config: Mapping[str, Any]) -> None:
    """Test that the Kubernetes API answers and accepts our token, by requesting a review."""
    await _review(config)


async def _review(config: Mapping[str, Any], bearer_token: str = "") -> tuple[_Settings, _Status]:
    """Ask Kubernetes to validate `bearer_token`, or the auth method's own token if it is ""."""
    try:
        settings = await asyncio.to_thread(_settings, config)
    except ValueError as error:  # this leader may run outside Kubernetes
        raise LoginRefused(f"the leader cannot use the auth method: {error}") from None
    version = "authentication.k8s.io/v1"
    spec = {"token": bearer_token or settings.token, "audiences": settings.audiences}
    review = {"apiVersion": version, "kind": "TokenReview", "spec": spec}
    return settings, (await _request(settings, f"/apis/{version}/tokenreviews", review)).status


def _settings(config: Mapping[str, Any]) -> _Settings:
    """Read a `Config`, whose keys may have any case. Raises `ValueError` if it is invalid."""
    given = {key.lower(): value for key, value in config.items() if value}
    audiences = given.pop("audiences", [])
    if not isinstance(audiences, list) or not all(
        isinstance(each, str) and each for each in audiences
    ):
        raise ValueError("Config.Audiences must be a list of names")
    # Use the pod's own credentials only if the config sets nothing. With a default for each field,
    # an operator could set only `Host`, to their own server, and receive the pod's token.
    given = given or _own_cluster()
    for key in _KEYS:
        if not isinstance(given.get(key.lower()), str):
            raise ValueError(f"Config.{key} is required")
    host, ca_cert, token = (given.pop(key.lower()).strip() for key in _KEYS)
    if given:
        raise ValueError(f"Config has unknown keys: {', '.join(sorted(given))}")
    host = host if "://" in host else f"https://{host}"
    if not (urlsplit(host).scheme in ("http", "https") and urlsplit(host).hostname):
        raise ValueError("Config.Host must be an address such as https://192.0.2.1:6443")
    if token == HIDDEN or not (token.isascii() and token.isprintable()):
        raise ValueError("Config.ServiceAccountJWT is not a JWT")
    try:
        # An empty `cadata` would trust the system's authorities.
        trust = trusting_context(ca_pem=ca_cert or "none")
    except ssl.SSLError, TypeError, ValueError:
        raise ValueError("Config.CACert is not a certificate in PEM format") from None
    return _Settings(host.rstrip("/"), trust, token, audiences)


def _own_cluster() -> dict[str, str]:
    """Return the settings for this pod's cluster, or {}. Do not cache them: the token rotates."""
    host, port = (
        start_state.environment().get(f"KUBERNETES_SERVICE_{name}") for name in ("HOST", "PORT")
    )
    if not (host and port):
        return {}
    try:
        return {
            "host": f"[{host}]:{port}" if ":" in host else f"{host}:{port}",
            "cacert": (SERVICE_ACCOUNT / "ca.crt").read_text(),
            "serviceaccountjwt": (SERVICE_ACCOUNT / "token").read_text(),
        }
    except OSError:
        raise ValueError("Config.Host is required: this pod has no service account token") from None


async def _request(settings: _Settings, path: str, body: object = None) -> _ApiObject:
    httpx = await import_in_thread("httpx")
    method = "POST" if body else "GET"
    headers = {"Authorization": f"Bearer {settings.token}"}
    try:
        async with (
            httpx.AsyncClient(verify=settings.trust, trust_env=False, headers=headers) as client,
            asyncio.timeout(TIMEOUT_S),
        ):
            response = await client.request(method, settings.host + path, json=body)
        if response.is_success:
            return msgspec.json.decode(response.content, type=_ApiObject)
        reason = f"{path} has answered with status {response.status_code}"
    except (httpx.HTTPError, httpx.InvalidURL, OSError, msgspec.MsgspecError) as error:
        reason = str(error) or type(error).__name__
    logger.warning(
        "cannot ask Kubernetes about a login: url=%s error=%s", redact_url(settings.host), reason
    )
    raise LoginRefused("the Kubernetes API gave no usable answer; see the log of the leader")
