"""The route that a git host calls after a push.

The request only makes the leader look at the branch. Its body is never parsed, so a request that is
replayed or forged with a stolen secret cannot choose what is released.
"""

import asyncio
import hmac
from collections.abc import Mapping
from typing import TYPE_CHECKING

from registry.hooks import CallHandler, HttpRoute, PluginContext

from .settings import Settings

if TYPE_CHECKING:
    from starlette.requests import Request

PATH = "/v1/git/webhook"


async def _look(context: PluginContext[Settings], names: list[str], node: str) -> None:
    context.state.look_at(names)


LOOK = CallHandler(name="look", request=list[str], response=None, answer=_look)


def is_signed(secret: str, headers: Mapping[str, str], body: bytes) -> bool:
    """Whether the sender of a webhook knows `secret`.

    GitHub, Gitea and Bitbucket sign the body with it. GitLab sends it in a header.
    """
    signature = "sha256=" + hmac.new(secret.encode(), body, "sha256").hexdigest()
    proofs = {
        "x-hub-signature-256": signature,
        "x-hub-signature": signature,
        "x-gitlab-token": secret,
    }
    return bool(secret) and any(
        hmac.compare_digest(headers.get(name, "").encode(), proof.encode())
        for name, proof in proofs.items()
    )


def _signed_names(settings: Settings, headers: Mapping[str, str], body: bytes) -> list[str]:
    secrets = {each.webhook_secret for each in settings.repositories}
    proven = {secret for secret in secrets if is_signed(secret, headers, body)}
    return [each.release_name for each in settings.repositories if each.webhook_secret in proven]


def route() -> HttpRoute:
    # Imported here, because the command line does not need Starlette.
    from starlette.responses import PlainTextResponse, Response
    from starlette.routing import Route

    async def pushed(request: Request) -> Response:
        """Make the leader look at each repository whose `webhook_secret` has signed the request."""
        context: PluginContext[Settings] = request.state.context
        body = await request.body()
        names = await asyncio.to_thread(_signed_names, context.settings, request.headers, body)
        if not names:
            return PlainTextResponse("The signature matches no webhook_secret", 403)
        await context.call(LOOK, names)
        return Response(status_code=202)

    # A git host has no ACL token. With "{each}", the agent leaves the permission check to the
    # route.
    return HttpRoute(Route(PATH, pushed, methods=["POST"]), needs=("key", "{each}", "read"))
