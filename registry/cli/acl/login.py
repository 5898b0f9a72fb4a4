"""`login` and `logout`: get an ACL token from an auth method, and destroy it again."""

from typing import Any

from registry.cli.command import (
    CommandError,
    Invocation,
    command,
    fails_as,
    file_error,
    file_fails_as,
)
from registry.errors import InvalidText
from registry.runtime.private_files import open_private
from registry.values.text.file_text import file_text
from registry.values.text.goflags import Flag, pairs_flag


@command(
    "login [options]",
    Flag("bearer-token-file", "File that holds the bearer token.", default=""),
    pairs_flag("meta", "Metadata of the token; repeatable."),
    Flag("method", "Name of the auth method.", default=""),
    Flag(
        "oidc-callback-listen-addr",
        "With -type=oidc, the browser returns to http://ADDRESS/oidc/callback.",
        default="localhost:8550",
        metavar="address",
    ),
    Flag("token-sink-file", "File to write the token into.", default=""),
    Flag("type", "oidc signs in with a browser; other types need a bearer token.", default=""),
    is_consuls=True,
    shown_by="acl token list",
)
def login(call: Invocation) -> None:
    """Gets an ACL token from an auth method, and writes it to a file.

    Programs present a bearer token. With -type=oidc, people sign in with a browser.

    $ registry login -method ci -bearer-token-file job.jwt -token-sink-file token
    $ registry login -method sso -type oidc -token-sink-file token
    """
    for flag in ("method", "token-sink-file"):
        if not call[flag]:
            raise CommandError(f"Missing required '-{flag}' flag")
    if call["type"] != "oidc":
        token = _exchanged_token(call)
    elif call["bearer-token-file"]:
        raise CommandError("Cannot use '-bearer-token-file' with '-type=oidc'")
    else:
        from registry.cli.acl.oidc import oidc_token  # imported here: it loads an HTTP server

        token = oidc_token(call)
    sink = call["token-sink-file"]
    with (
        file_fails_as("Error writing token to file sink", sink),
        open(sink, "w", opener=open_private) as file,
    ):
        file.write(token["SecretID"])


def _exchanged_token(call: Invocation) -> Any:
    if not call["bearer-token-file"]:
        raise CommandError("Missing required '-bearer-token-file' flag")
    body: dict[str, Any] = {
        "AuthMethod": call["method"],
        "BearerToken": _bearer_token(call["bearer-token-file"]),
    }
    if call["meta"]:
        body["Meta"] = dict(call["meta"])
    with fails_as("Error logging in"):
        return call.client.request("POST", "/v1/acl/login", json_body=body).json()


def _bearer_token(path: str) -> str:
    try:
        with open(path, "rb") as file:
            token = file_text(file.read()).strip()
    except OSError as error:
        raise CommandError(file_error(path, error)) from error
    except InvalidText as error:
        raise CommandError(f"{path}: {error}") from error
    if not token:
        raise CommandError(f"No bearer token found in {path}")
    return token


@command("logout [options]", is_consuls=True, shown_by="acl token list")
def logout(call: Invocation) -> None:
    """Destroys the token in use, which must come from login."""
    with fails_as("Error destroying token"):
        call.client.request("POST", "/v1/acl/logout")
