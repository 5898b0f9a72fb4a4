"""The tables of the manual whose sources are in the tests, and so not in an installed program."""

import re
from collections import defaultdict

from conformance.departures import DEPARTURES
from registry.app.reference.http_api import document
from registry.app.reference.markdown import table
from support.leaks.operations import ROWS
from support.leaks.oracle import parse_needs

#: These endpoints may change at any time, or have their permissions in config-reference.md.
_LEFT_OUT = ("/v1/internal/", "/v1/release/", "/v1/appconfig/", "/v1/kv/_appconfig/")
_NAME = re.compile(r"<(\w+)>")
#: The names of the tests that stand for a service.
_SERVICES = re.compile("<local>|<proxy>")


def departures() -> str:
    return table(("the registry", "why"), ((each["what"], each["why"]) for each in DEPARTURES))


def permissions() -> str:
    paths = document()["paths"]
    operations = [(method.upper(), path) for path in paths for method in paths[path]]
    operations.sort(key=lambda each: each[1].count("{"))  # a row belongs to the closest one
    needs = defaultdict[tuple[str, str], dict[str, None]](dict)
    for row in ROWS:
        verb, url = row.line.partition("?")[0].split()
        if url.startswith("/v1/") and not url.startswith(_LEFT_OUT):
            path = next(
                (
                    path
                    for method, path in operations
                    if method == verb and re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", path), url)
                ),
                None,
            )
            if path:
                needs[path, verb][_in_words(row.needs)] = None
    rows = ((f"`{verb} {path}`", "; ".join(needs[path, verb])) for path, verb in sorted(needs))
    return table(("request", "needs"), rows)


def _in_words(needs: str) -> str:
    """Turn "node:<node>:read acl::write" into "`node:read` on `NODE` and `acl:write`"."""
    words = [
        f"`{resource}:{access}`" + (f" on `{_NAME.sub(_capitals, name)}`" if name else "")
        for resource, name, access in parse_needs(_SERVICES.sub("<service>", needs))
    ]
    return " and ".join(words) or "none"


def _capitals(name: re.Match[str]) -> str:
    return name[1].upper()


#: Page -> the function that returns its generated part.
TABLES = {"contributors/compatibility.md": departures, "permissions.md": permissions}
