"""`provider=gce`: the running instances of Compute Engine with a network tag or a label."""

import os
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

from registry.hooks import DiscoveryFailed

from .common import (
    TIMEOUT_S,
    ApiRefused,
    Arguments,
    fails_with,
    metadata,
    pages,
    unknown_arguments,
    validate_installed,
)

ARGUMENTS = (
    *("tag_value", "label_key", "label_value", "project_name", "zone_pattern"),
    *("credentials_file", "endpoint"),
)
ENDPOINT = "https://compute.googleapis.com"
SCOPES = ["https://www.googleapis.com/auth/compute.readonly"]
#: Request only these fields. Whole instances are large, because they include their start scripts.
FIELDS = "nextPageToken,items/*/instances(status,tags/items,labels,networkInterfaces/networkIP)"


def validate(arguments: Arguments) -> list[str]:
    validate_installed("gce", "google-auth[requests]", "google.auth", "requests")
    if ("label_key" in arguments) != ("label_value" in arguments):
        raise DiscoveryFailed("give both label_key and label_value")
    if not arguments.keys() & {"tag_value", "label_key"}:
        raise DiscoveryFailed("give tag_value, or label_key and label_value")
    _zones(arguments)
    return unknown_arguments(arguments, ARGUMENTS)


def discover(arguments: Arguments) -> list[str]:
    zones = _zones(arguments)
    with fails_with(
        "check the network, the credentials, and the permission compute.instances.list"
    ):
        return [
            address
            for page in _instance_pages(arguments)
            for scope, found in page.get("items", {}).items()
            if zones.fullmatch(scope.removeprefix("zones/"))
            for instance in found.get("instances", ())
            if (address := _address(instance, arguments))
        ]


def _zones(arguments: Arguments) -> Any:
    import re2

    options = re2.Options()
    options.log_errors = False
    with fails_with("zone_pattern must be a regular expression"):
        return re2.compile(arguments.get("zone_pattern", ".*"), options)


def _address(instance: Any, arguments: Arguments) -> str | None:
    """The first private address, or None if the instance is not selected."""
    tag = arguments.get("tag_value")
    label = arguments.get("label_key")
    if instance.get("status", "RUNNING") != "RUNNING":
        return None
    if tag and tag not in instance.get("tags", {}).get("items", ()):
        return None
    if label and instance.get("labels", {}).get(label) != arguments["label_value"]:
        return None
    return next((each.get("networkIP") for each in instance.get("networkInterfaces", ())), None)


def _instance_pages(arguments: Arguments) -> Iterator[Any]:
    from google.auth.transport.requests import AuthorizedSession, Request
    from requests import Session

    credentials, their_project = _credentials(arguments)
    project = arguments.get("project_name") or _own_project() or their_project
    if not project:
        raise DiscoveryFailed("the metadata of this machine names no project; give project_name")
    endpoint = arguments.get("endpoint", ENDPOINT).rstrip("/")
    url = f"{endpoint}/compute/v1/projects/{quote(project, safe=':')}/aggregated/instances"

    def read(token: str) -> Any:
        query = {"returnPartialSuccess": "true", "fields": FIELDS, "pageToken": token or None}
        response = session.get(url, params=query, timeout=TIMEOUT_S)
        if not response.ok:
            raise ApiRefused(response.status_code, response.text)
        return response.json()

    with Session() as login, AuthorizedSession(credentials, auth_request=Request(login)) as session:
        login.max_redirects = 0  # the credentials in a login's body would follow, even out of TLS
        yield from pages(read, lambda page: page.get("nextPageToken"))


def _credentials(arguments: Arguments) -> tuple[Any, str | None]:
    import google.auth
    from google.oauth2.service_account import Credentials

    if path := arguments.get("credentials_file"):
        credentials = Credentials.from_service_account_file(path, scopes=SCOPES)
        return credentials, credentials.project_id
    credentials, project = google.auth.default(scopes=SCOPES)
    return credentials, project


def _own_project() -> str:
    host = os.environ.get("GCE_METADATA_HOST", "169.254.169.254")
    url = f"http://{host}/computeMetadata/v1/project/project-id"
    return metadata(url, {"Metadata-Flavor": "Google"})
