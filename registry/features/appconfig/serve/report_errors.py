"""Sanitizes the error with which an instance rejects a release, before it enters the Raft log.

The text of an error may quote a secret, and a client may send it in either field by accident. So
only recognized error types and existing setting names are kept. The rejection still counts if its
text is dropped.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from registry.appconfig.documents.sources import Style
from registry.appconfig.output.document import as_document
from registry.errors import RegistryError
from registry.features.appconfig.serve.agent_reads import Form, read_configuration
from registry.features.appconfig.serve.sources_query import Selection
from registry.http.api import ApiRequest
from registry.runtime.background import Throttle, in_background

_TYPE: Final = re.compile(
    "invalid|missing|exited|(check|reload|write)-failed|[A-Z][A-Za-z]{0,50}(Error|Exception)"
)
_SETTING_CHARACTERS_MAX: Final = 256
_FLAT: Final = Form(as_document, Style("json", True), True)


async def describe_rejection(
    request: ApiRequest, selection: Selection, error: str, setting: str
) -> str:
    """Return the text to store for an instance's error, such as "invalid: db.url"."""
    kind = error if _TYPE.fullmatch(error) else "other"
    bodies = []
    # Look for the setting in the instance's release, and in the current release (a read without an
    # instance), because the new release may have removed the setting.
    for each in (selection, selection._replace(instance="", node="")) if setting else ():
        with suppress(RegistryError):
            reading = await read_configuration(request, each, _FLAT, reports=False)
            if reading.rendering.status == 200:
                bodies.append(reading.rendering.body)
    name = await in_background(partial(_known_part, setting, bodies)) if bodies else ""
    return f"{kind}: {name}" if name else kind


def _known_part(setting: str, bodies: list[bytes], throttle: Throttle) -> str:
    """Return the longest prefix of `setting` that is a name in any of these configurations."""
    wanted = set(_beginnings(setting))
    names = (it for body in bodies for it in msgspec.json.decode(body, type=dict[str, msgspec.Raw]))
    known = (each for name in throttle.through(names) for each in _beginnings(name))
    return max(wanted.intersection(known), key=len, default="")


def _beginnings(name: str) -> Iterator[str]:
    """For `db.hosts[0]`, return `db`, `db.hosts` and `db.hosts[0]`."""
    name = name[:_SETTING_CHARACTERS_MAX]  # the cost is quadratic in the length
    return (name[: each.start()] for each in re.finditer(r"[.\[]|\Z", name))
