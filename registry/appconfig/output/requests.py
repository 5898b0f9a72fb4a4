"""The names in a read of a configuration, and why a revision has no response for them."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from registry.appconfig.documents.sources import MEDIA, SEPARATOR, Style
from registry.appconfig.files.profile_selection import Content
from registry.appconfig.output.document import TEXTS, VARIABLES
from registry.appconfig.revisions.revision import Profiles
from registry.characters import is_printable
from registry.errors import InvalidInput

#: The most profiles in one request.
PROFILES_MAX: Final = 32
#: The size limit for a request's application, profile, instance and node names together. They are
#: stored in the instance's report.
NAMES_BYTES_MAX: Final = 1024
#: The media type of each format that a reader can ask for.
FORMATS: Final = {**MEDIA, VARIABLES: MEDIA["json"], TEXTS: MEDIA["json"]}


def requested_style(parameters: Mapping[str, Any]) -> Style:
    """Return the style that the parameters of a read ask for. Raises `InvalidInput`.

    The parameters are named as in `GET /v1/appconfig/APP`, also if a directory is read.
    """
    style = Style(
        format=parameters.get("format") or "json",
        is_flat=bool(parameters.get("flat")),
        has_origins=bool(parameters.get("origins")),
        expands=bool(parameters.get("expand")),
        skips_nulls=bool(parameters.get("skip-nulls")),
        subtree=parameters.get("subtree") or "",
        separator=parameters.get("env-separator") or "",
    )
    if style.format not in FORMATS:
        raise InvalidInput(f"unknown format: {style.format}; known formats: {', '.join(FORMATS)}")
    if style.has_origins and style.format not in ("json", "yaml"):
        raise InvalidInput("origins needs the format json or yaml")
    if not is_printable(style.subtree) or len(style.subtree.encode()) > NAMES_BYTES_MAX:
        raise InvalidInput(f"invalid subtree: use up to {NAMES_BYTES_MAX} bytes of printable text")
    if style.separator and not SEPARATOR.fullmatch(style.separator):
        raise InvalidInput("env-separator must be one to four underscores")
    return style


def requested_profiles(app: str, profiles: Iterable[str], *further_names: str) -> Profiles:
    """Validate a request's names, and split `profiles` at commas. Raises `InvalidInput`."""
    if not app:
        raise InvalidInput("Missing application name")
    listed = ",".join(profiles)
    names = "".join((app, listed, *further_names))
    if not is_printable(names) or len(names.encode()) > NAMES_BYTES_MAX:
        raise InvalidInput(f"invalid names: use up to {NAMES_BYTES_MAX} bytes of printable text")
    if "/" in app:
        raise InvalidInput(f"invalid application name: {app!r}; it must not contain a slash")
    if "/" in listed:
        raise InvalidInput(f"a profile must not contain a slash: {listed!r}")
    distinct = tuple(dict.fromkeys(filter(None, listed.split(",")))) if listed else ()
    if len(distinct) > PROFILES_MAX:
        raise InvalidInput(f"too many profiles: use at most {PROFILES_MAX}")
    return distinct


def unconfigured_text(app: str, content: Content) -> str:
    """Say that an application has no configuration; "" if it has one."""
    # Like Spring Cloud Config Server, a Spring repository answers for any name, even without
    # values.
    if content.files or content.prefers_first_file:
        return ""
    return (
        f"there is no configuration for {app}: release its files with `registry release apply "
        "DIRECTORY`"
    )
