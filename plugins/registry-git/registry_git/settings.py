"""The settings in `plugins.settings.git`. No error quotes a URL, which may have a password."""

import re
import shutil
from pathlib import Path, PurePosixPath
from typing import Annotated

import msgspec

from registry.hooks import Secret

_HTTP_URL = re.compile(r"https?://[^\s@/?#]+/[^\s@?#]+")
_SSH_URL = re.compile(
    r"ssh://(\w[\w.-]*@)?[\w\[][^\s@/]*/[^\s@]+|(\w[\w.-]*@)?\w[\w.-]*:(?!//|:)[^\s@]+"
)
_BRANCH = re.compile(r"(?!-|.*\.\.)[^\s~^:?*\[\\]+")
_DAY_S = 24 * 3600


class Repository(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings for one git repository to release from. The README describes each field."""

    url: str
    branch: str = "main"
    path: str = ""
    name: Annotated[str, msgspec.Meta(max_length=256)] = ""
    token: Annotated[str, Secret] = ""
    interval_s: Annotated[float, msgspec.Meta(ge=1, le=_DAY_S)] = 60.0
    webhook_secret: Annotated[str, Secret] = ""
    username: str = "git"
    password: Annotated[str, Secret] = ""
    ca_file: str = ""
    ssh_key_file: str = ""
    known_hosts_file: str = ""

    def __post_init__(self) -> None:
        for field in self.__struct_fields__:
            if isinstance(value := getattr(self, field), str) and not value.isprintable():
                raise ValueError(f"{field} cannot contain a line break or a control character")
        is_ssh = bool(_SSH_URL.fullmatch(self.url))
        if not (is_ssh or _HTTP_URL.fullmatch(self.url)):
            raise ValueError(
                "url must be like https://HOST/PATH, ssh://HOST/PATH or USER@HOST:PATH. "
                "Put credentials into username and password"
            )
        if not _BRANCH.fullmatch(self.branch):
            raise ValueError("branch must be the name of one branch, such as main")
        if {"/", "//", "..", ".git"} & set(self.folder.parts):
            raise ValueError("path must be a directory inside the repository, such as config")
        for field in ("ca_file", "ssh_key_file", "known_hosts_file"):
            if (file := getattr(self, field)) and not Path(file).is_absolute():
                raise ValueError(f"{field} must be an absolute path")
        for program in ("git", "ssh") if is_ssh else ("git",):
            if shutil.which(program) is None:
                raise ValueError(f"the program {program} is not installed")

    @property
    def folder(self) -> PurePosixPath:
        return PurePosixPath(self.path)

    @property
    def release_name(self) -> str:
        """The repository's name in releases. The default is what `release apply` would choose."""
        # Imported here, because only an agent with settings needs it.
        from registry.plugin_api import repository_name

        return self.name or repository_name(self.url, "/".join(self.folder.parts))


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The plugin's settings. Without `repositories`, the plugin does nothing."""

    repositories: Annotated[tuple[Repository, ...], msgspec.Meta(min_length=1, max_length=256)]

    def __post_init__(self) -> None:
        names = [each.release_name for each in self.repositories]
        for name in names:
            if names.count(name) > 1:
                raise ValueError(f"two repositories are called {name}: give each its own name")
