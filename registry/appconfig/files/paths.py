"""Classifies files by their paths, and defines `Place`, the role of a file in a layout."""

import posixpath
import re
from collections.abc import Collection, Iterable, Iterator
from typing import Final, Literal

import msgspec

from registry.appconfig.documents.values import Dialect, FileFormat
from registry.characters import is_printable
from registry.enums import OpenEnum
from registry.errors import InvalidInput

#: What a file is for. A "whole" file is served unparsed.
Role = OpenEnum[Literal["values", "schema", "manifest", "whole"]]

PATH_BYTES_MAX: Final = 255  # also what file systems allow for one name

_UNSAFE: Final = re.compile(r"[\\:]|(^|/)(\.git|git~\d|)[. ]*(/|$)", re.IGNORECASE)
_DOCUMENTATION: Final = re.compile(
    r".*(\.(md|markdown|rst|adoc|orig|bak|iml)|~)"
    r"|(readme|licen[sc]e|copying|notice|changelog|codeowners|owners)(\.txt)?",
    re.IGNORECASE,
)
_PROJECT: Final = re.compile(
    r"pom\.xml|mvnw.*|gradle.*|makefile|(docker|jenkins|proc|gem|rake)file.*|go\.(mod|sum)"
    r"|((docker-)?compose([-.].*)?|mkdocs|pnpm-.*|(azure|bitbucket)-pipelines|catalog-info)\.ya?ml"
    r"|(package(-lock)?|tsconfig.*|renovate|composer)\.json|(pyproject|cargo)\.toml"
    r"|requirements.*\.txt|sonar-project\.properties|setup\.cfg"
    r"|.*\.(java|kts?|gradle|go|pyc?|rb|[cm]?[jt]sx?|cs|csproj|sln|rs|c|h|cpp|php|sh|bat|cmd|ps1"
    r"|png|jpe?g|gif|svg|ico|pdf|jar|class|zip|gz|lock"
    r"|webp|mp4|docx?|xlsx?|pptx?|war|tar|tgz|rar|7z|exe|woff2?|ttf)",
    re.IGNORECASE,
)


class Place(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One use of a file: its role, and the applications and profile that it is for.

    A file can have several places. In Spring's layout, `a-b.yml` is both the base file of the
    application `a-b` and the profile `b` of the application `a`.
    """

    path: str
    owners: tuple[str, ...] = ()  # the applications that use the file; empty for all
    role: Role = "values"
    profile: str = ""
    needs: tuple[str, ...] = ()  # further profiles that must be active
    unless: tuple[str, ...] = ()  # profiles that must not be active
    name: str = ""  # the name by which clients fetch the file unparsed
    format: FileFormat = ""
    dialect: Dialect = ""
    has_sections: bool = False
    rank: int = 0  # the values of a file with a higher rank override the others
    priority: int = 0  # of unparsed files with the same name, the highest priority is served
    error: str = ""  # why the file cannot be used

    @property
    def is_for_all(self) -> bool:
        """Whether the file applies to every profile."""
        return not any((self.profile, *self.needs, *self.unless))


def is_valid_path(path: str) -> bool:
    return is_printable(path) and len(path.encode()) <= PATH_BYTES_MAX and not _UNSAFE.search(path)


def validate_path(path: str) -> None:
    """Raise `InvalidInput` unless it is safe to write this path below a directory."""
    if not is_valid_path(path):
        raise InvalidInput(
            f"{path[:PATH_BYTES_MAX]!r} is not a valid path: use a relative one of up to "
            f"{PATH_BYTES_MAX} bytes, without .., .git, \\, : and control characters"
        )


def validate_tree(paths: Collection[str]) -> None:
    """Raise `InvalidInput` unless all these files can be written into one directory."""
    for path in paths:
        validate_path(path)
        folder = path
        while folder := posixpath.dirname(folder):
            if folder in paths:
                raise InvalidInput(f"{folder} is both a file and a directory: rename one")


def stem_of(path: str) -> str:
    return posixpath.splitext(posixpath.basename(path))[0]


def hyphen_splits(stem: str) -> Iterator[tuple[str, str]]:
    """Each way to read "a-b-c" as NAME-PROFILE, the longest name first."""
    for at in range(len(stem) - 2, 0, -1):
        if stem[at] == "-":
            yield stem[:at], stem[at + 1 :]


def is_hidden(path: str) -> bool:
    return path.startswith(".") or "/." in path


def is_documentation(path: str) -> bool:
    return _DOCUMENTATION.fullmatch(posixpath.basename(path)) is not None


def is_project_file(path: str) -> bool:
    """Whether this is source code, a picture, or the file of a build tool."""
    return _PROJECT.fullmatch(posixpath.basename(path)) is not None


def is_server_file(path: str) -> bool:
    """Whether this is configuration in a program's own syntax, as `nginx.conf` is."""
    return path.endswith((".conf", ".cfg", ".cnf", ".hcl", "Caddyfile")) and not is_project_file(
        path
    )


def scripts_beside(paths: Iterable[str], released: Iterable[str]) -> list[str]:
    """The files that node-config would run, such as `production.js` beside `default.json`."""
    folders = {posixpath.dirname(each) for each in released if stem_of(each) == "default"}
    scripts = (each for each in paths if each.endswith((".js", ".cjs", ".mjs", ".ts", ".coffee")))
    return [each for each in scripts if posixpath.dirname(each) in folders]
