"""Define which keys belong to an application's configuration, and which of them wins.

    config/_shared/default/…                for every application       lowest
    config/_shared/profile/PROFILE/…        … in this profile
    config/APP/default/…                    for this application
    config/APP/profile/PROFILE/…            … in this profile
    config/APP/instance/INSTANCE/…          for one instance of it      highest

A name in a higher layer replaces the same name in a lower one. With several profiles, later ones
override earlier ones. The part of a key after the layer's prefix is the name, with slashes replaced
by the separator: `db/pool/size` is `db.pool.size`, and so is a key that already contains dots.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from .settings import Settings

#: Maximum number of profiles in a request. Each needs two reads, which may block.
PROFILES_MAX = 32


class ConfigProblem(Exception):
    """The keys do not form a valid configuration; the text names the key and the reason."""

    def __init__(self, text: str) -> None:
        self.text = text
        super().__init__(text)


class Wanted(NamedTuple):
    """The application, profiles and instance of a request."""

    app: str
    profiles: tuple[str, ...] = ()
    instance: str = ""

    @classmethod
    def read(cls, app: str, profiles: Iterable[str], instance: str) -> Wanted:
        """Parse the parameters of a request; each of `profiles` may be a list with commas.

        Raises `ValueError` with one sentence.
        """
        if not app:
            raise ValueError("Missing application name")
        if not all(app.split("/")):
            raise ValueError(f"invalid application name: {app!r}")
        found = [name for given in profiles for name in given.split(",") if name]
        if len(found) > PROFILES_MAX:
            raise ValueError(f"too many profiles: use at most {PROFILES_MAX}")
        for name in (*found, instance):
            if "/" in name:
                raise ValueError(f"a profile or instance must not contain a slash: {name!r}")
        return cls(app, tuple(dict.fromkeys(found)), instance)


class Value(NamedTuple):
    text: str
    key: str  # the key that contains the value


def layer_prefixes(wanted: Wanted, settings: Settings) -> list[str]:
    """Return the prefixes of the layers, the lowest first."""
    found = []
    for owner in dict.fromkeys((settings.shared, wanted.app)):
        if owner:
            root = f"{settings.prefix}{owner}/"
            found.append(f"{root}default/")
            found.extend(f"{root}profile/{profile}/" for profile in wanted.profiles)
    if wanted.instance:
        found.append(f"{settings.prefix}{wanted.app}/instance/{wanted.instance}/")
    return found


def merge(
    layers: Iterable[tuple[str, Sequence[tuple[bytes, bytes]]]], separator: str
) -> dict[str, Value]:
    """Merge layers, given lowest first, and return the values sorted by name.

    Each layer is a prefix with its keys and their values. Raises `ConfigProblem`.
    """
    merged: dict[str, Value] = {}
    for prefix, entries in layers:
        own: dict[str, Value] = {}
        for raw_key, raw in entries:
            key = as_text(raw_key, f"the key {raw_key!r}")
            if key.endswith("/"):
                continue  # some user interfaces create such a key for an empty folder
            name = normal_name(key.removeprefix(prefix), separator)
            if not name:
                raise ConfigProblem(f"{key} has no name, only separators")
            if name in own:
                raise ConfigProblem(f"{own[name].key} and {key} both map to the name {name}")
            own[name] = Value(as_text(raw, f"the value of {key}"), key)
        merged.update(own)
    return dict(sorted(merged.items()))


def normal_name(name: str, separator: str) -> str:
    """Return the name with the separator between its words, also if the key had slashes."""
    words = name.replace(separator, "/").split("/")
    return separator.join(filter(None, words))


def as_text(raw: bytes, what: str) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError as error:
        raise ConfigProblem(f"{what} is not UTF-8 text") from error
