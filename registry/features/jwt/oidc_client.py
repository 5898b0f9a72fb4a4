"""The messages of the authorization code flow (OpenID Connect Core 1.0, 3.1), with OAuthLib.

Call these functions in a thread: they import the libraries. They raise `ValueError`, whose text is
for the log and has no secret.
"""

import logging
import re
from base64 import b64encode
from typing import Any
from urllib.parse import quote_plus

import msgspec

from registry.features.jwt.issuer_requests import decoded, request
from registry.features.jwt.key_sets import Provider
from registry.features.jwt.oidc_settings import OidcSettings, is_private_transport
from registry.features.jwt.oidc_state import PendingLogin
from registry.redaction import redact_url

logger = logging.getLogger("registry.server")


class Tokens(msgspec.Struct, frozen=True):
    id_token: str
    access_token: str


def authorization_url(
    provider: Provider, settings: OidcSettings, login: PendingLogin, state: str
) -> str:
    client = _client(settings)
    # OAuthLib refuses http:// even on localhost, so build the URL with https and then restore the
    # scheme.
    scheme, _, rest = _endpoint(provider, "authorization_endpoint").partition(":")
    url: str = client.prepare_request_uri(
        f"https:{rest}",
        redirect_uri=login.redirect_uri,
        scope=list(dict.fromkeys(("openid", *settings.scopes))),
        state=state,
        nonce=login.nonce,
        code_challenge=client.create_code_challenge(login.code_verifier, "S256"),
        code_challenge_method="S256",
        acr_values=" ".join(settings.acr_values),
    )
    return scheme + url.removeprefix("https")


async def redeem_code(
    provider: Provider, settings: OidcSettings, login: PendingLogin, code: str
) -> Tokens:
    """Exchange the code for tokens, with `client_secret_basic` or `client_secret_post`.

    The discovery document lists the provider's methods, but a client is registered for only one.
    """
    methods = provider.token_endpoint_auth_methods_supported or ["client_secret_basic"]
    url = _endpoint(provider, "token_endpoint")
    for in_body in (False, True) if "client_secret_basic" in methods else (True, False):
        headers, body = _token_request(settings, login, code, in_body=in_body)
        status, document = await request(url, settings.discovery_ca_cert, headers, body)
        if status == 200:
            return decoded(document, Tokens, "token response")
        # Report only the error's code: its description may repeat secrets from the request.
        error = re.search(rb'"error"\s*:\s*"([a-z_]{1,40})"', document)
        if not error or error[1] != b"invalid_client":
            break
    raise ValueError(f"status {status}" + (f", {error[1].decode()}" if error else ""))


def _token_request(
    settings: OidcSettings, login: PendingLogin, code: str, *, in_body: bool
) -> tuple[dict[str, str], str]:
    """Return the headers and the body. `in_body` says where the client's secret goes."""
    headers = {"Content-Type": "application/x-www-form-urlencoded", "Accept": "application/json"}
    if not in_body:  # RFC 6749, 2.3.1
        pair = f"{quote_plus(settings.client_id)}:{quote_plus(settings.client_secret)}"
        headers["Authorization"] = f"Basic {b64encode(pair.encode()).decode()}"
    body = _client(settings).prepare_request_body(
        code,
        login.redirect_uri,
        code_verifier=login.code_verifier,
        include_client_id=in_body,
        client_secret=settings.client_secret if in_body else None,
    )
    return headers, body


async def user_info(
    provider: Provider, settings: OidcSettings, tokens: Tokens
) -> dict[str, Any] | None:
    """Return the claims of UserInfo, or None if it does not accept the access token.

    That token may be meant for another API. The ID token is valid all the same.
    """
    # Validate the token here, because httpx would quote an invalid token in its error.
    if not re.fullmatch(r"[!-~]+", tokens.access_token):
        raise ValueError("the access token is not valid in a header")
    url = _endpoint(provider, "userinfo_endpoint")
    headers = {"Authorization": f"Bearer {tokens.access_token}"}
    status, document = await request(url, settings.discovery_ca_cert, headers)
    if status in (401, 403):
        logger.warning(
            "UserInfo rejects the access token, so the login has only the claims of its ID token: "
            "provider=%s status=%d",
            redact_url(settings.discovery_url),
            status,
        )
        return None
    if status != 200:
        raise ValueError(f"the response has status {status}")
    return decoded(document, dict, "UserInfo response")


def _client(settings: OidcSettings) -> Any:
    from oauthlib.oauth2 import WebApplicationClient

    return WebApplicationClient(settings.client_id)


def _endpoint(provider: Provider, name: str) -> str:
    url: str = getattr(provider, name) or ""
    # A remote provider must not be able to direct requests to the leader's loopback ports.
    is_local = not provider.issuer.startswith("https://")
    if not (is_private_transport(url) if is_local else url.startswith("https://")):
        raise ValueError(f"the discovery document has no {name} with https://")
    return url
