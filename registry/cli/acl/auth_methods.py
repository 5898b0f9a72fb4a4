"""The commands `acl auth-method …`, which manage the ways to log in."""

import json
from collections.abc import Mapping

from registry.cli.acl.objects import (
    AUTH_METHOD,
    DESCRIPTION,
    NAME,
    NO_MERGE,
    Fields,
    given_fields,
    read_text,
    validate_required,
)
from registry.cli.acl.output import OUTPUT_FLAGS, labelled, section, show
from registry.cli.command import CommandError, Invocation, command, duration_flag
from registry.cli.json_input import parse_json
from registry.values.text.goflags import Flag

#: Key in a Kubernetes auth method's `Config` -> the flag that sets it.
KUBERNETES_FLAGS = {
    "Host": "kubernetes-host",
    "CACert": "kubernetes-ca-cert",
    "ServiceAccountJWT": "kubernetes-service-account-jwt",
}

_FLAGS = (
    NAME,
    DESCRIPTION,
    Flag("config", "The configuration in JSON, @FILE, or - for standard input.", default=""),
    Flag("display-name", "A name for user interfaces.", default=""),
    duration_flag(
        "max-token-ttl", "Lifetime of tokens created by login. Default: unlimited; 8h for oidc"
    ),
    Flag("token-locality", "Kind of these tokens: local or global. Default: local", default=""),
    Flag(
        "token-name-format",
        "Name of these tokens; may use ${value.NAME}, ${auth_method_name} and ${auth_method_type}.",
        default="",
    ),
    *(
        Flag(flag, f"{key} in the configuration of the type kubernetes.")
        for key, flag in KUBERNETES_FLAGS.items()
    ),
    *OUTPUT_FLAGS,
)

_NO_CONFIG = "Error loading configuration:"


@command(
    "acl auth-method create [options] -name NAME -type TYPE",
    Flag("type", "The type: jwt, kubernetes, oidc, or a type that a plugin adds.", default=""),
    *_FLAGS,
    is_consuls=True,
    shown_by="acl auth-method list",
)
def create(call: Invocation) -> None:
    """Creates an auth method, which verifies the bearer tokens of registry login.

    $ registry acl auth-method create -name ci -type jwt -max-token-ttl 1h -config @ci.json
    """
    validate_required(call, "type", "name")
    show(call, AUTH_METHOD.create(call, _changed(call, {"Type": call["type"]})), _lines)


@command("acl auth-method list [options]", *OUTPUT_FLAGS, is_consuls=True)
def list_methods(call: Invocation) -> None:
    """Lists the auth methods without their configuration."""
    show(call, AUTH_METHOD.read_all(call), _entry_lines)


@command("acl auth-method read [options] -name NAME", NAME, *OUTPUT_FLAGS, is_consuls=True)
def read(call: Invocation) -> None:
    """Shows one auth method."""
    validate_required(call, "name")
    show(call, AUTH_METHOD.read(call, call["name"]), _lines)


@command(
    "acl auth-method update [options] -name NAME",
    NO_MERGE,
    *_FLAGS,
    is_consuls=True,
    shown_by="acl auth-method list",
)
def update(call: Invocation) -> None:
    """Changes an auth method. -config replaces the whole configuration."""
    validate_required(call, "name")
    method = _changed(call, AUTH_METHOD.kept_fields(call, call["name"]))
    show(call, AUTH_METHOD.update(call, call["name"], method), _lines)


@command(
    "acl auth-method delete [options] -name NAME",
    NAME,
    is_consuls=True,
    shown_by="acl auth-method list",
)
def delete(call: Invocation) -> None:
    """Deletes an auth method, with its binding rules and all tokens that it has created."""
    validate_required(call, "name")
    AUTH_METHOD.delete(call, call["name"])


def _changed(call: Invocation, method: Fields) -> Fields:
    """Return a copy of the auth method, updated with the flags that were given."""
    config = _config(call["config"]) if call["config"] else dict(method.get("Config") or {})
    for key, value in given_fields(call, **KUBERNETES_FLAGS).items():
        config[key] = read_text(value, _NO_CONFIG)
    given = given_fields(
        call,
        Name="name",
        DisplayName="display-name",
        Description="description",
        MaxTokenTTL="max-token-ttl",
        TokenLocality="token-locality",
        TokenNameFormat="token-name-format",
    )
    return method | given | {"Config": config}


def _config(argument: str) -> Fields:
    config = parse_json(read_text(argument, _NO_CONFIG), _NO_CONFIG)
    if not isinstance(config, dict):
        raise CommandError(f"{_NO_CONFIG} expected a JSON object")
    return config


def _values(method: Fields) -> dict[str, object]:
    names = ("Type", "DisplayName", "Description", "MaxTokenTTL", "TokenLocality")
    values = {name: method.get(name, "" if name == "Description" else None) for name in names}
    return values | {"TokenNameFormat": method.get("TokenNameFormat")}


def _lines(method: Fields, meta: Mapping[str, object]) -> list[str]:
    config = json.dumps(method["Config"], indent=2, sort_keys=True, ensure_ascii=False)
    return [*labelled({"Name": method["Name"], **_values(method), **meta}, 15), "Config:", config]


def _entry_lines(method: Fields, meta: Mapping[str, object]) -> list[str]:
    return section(method["Name"], labelled({**_values(method), **meta}))
