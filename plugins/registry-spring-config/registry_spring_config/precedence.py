"""Orders the values of several applications in one request, as Spring's server does.

Their merged results would not do: each contains `application.yml`, which would then override the
own files of the applications before it.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping

import msgspec

from registry.plugin_api import Configuration


class _Source(msgspec.Struct):
    """An item of the format `spring-sources`."""

    path: str  # "" for an override
    is_shared: bool
    values: msgspec.Raw


def interleaved(found: Mapping[str, Configuration], profiles: list[str]) -> dict[str, msgspec.Raw]:
    """The sources by a unique name, the highest first. With equal ranks, later ones are higher."""
    ranked = [each for app, it in found.items() for each in _ranked(app, it.body, profiles)]
    ranked.sort(key=lambda each: each[0])
    return {name: values for _, name, values in reversed(ranked)}


def _ranked(
    app: str, body: bytes, profiles: list[str]
) -> Iterator[tuple[tuple[int, ...], str, msgspec.Raw]]:
    positions = {name: at for at, name in enumerate(profiles, 1)}
    for number, source in enumerate(msgspec.json.decode(body, type=list[_Source]), 1):
        stem = posixpath.splitext(posixpath.basename(source.path))[0]
        is_common = stem.split("-")[0] == "application" and not stem.startswith(app)
        profile = stem.removeprefix("application-" if is_common else f"{app}-")
        is_base = stem in ("application", app, "default")
        # A profile that the request does not name is active through a group or an include.
        position = 0 if is_base else positions.get(profile, len(profiles) + 1)
        rank = not source.is_shared, not source.path, position, not is_common
        yield rank, f"{app}:{number}", source.values
