"""The files and layers that one application can select from a directory.

Releases store these types, so this module imports no parser.
"""

import hashlib
import posixpath
import re
from collections import defaultdict
from collections.abc import Sequence
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from registry.appconfig.files.paths import Role
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.errors import InvalidInput
from registry.values.fields.levels import Since

MANIFEST: Final = "registry.yaml"
#: The profile that is active when a reader names none.
DEFAULT: Final = "default"

#: In order of precedence, the lowest first.
SPRING_SUFFIXES: Final = (".yaml", ".yml", ".properties")

_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,127}")


class FileLevels(msgspec.Struct, frozen=True):
    """The type of an unused field of `RevisionPair`, which servers send to other agents."""

    old: int
    new: int
    present: int


class File(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    path: str  # relative to the directory
    digest: str
    size_bytes: int
    role: Role
    name: str = ""  # the name by which clients fetch the file unparsed
    profile: str = ""  # "" for all profiles
    priority: int = 0  # among unparsed files of one name, the highest wins, regardless of profile
    error: str = ""  # why the file cannot be read, with its path and line
    #: Whether git ignores the file. Only a working copy has such files (`working_copy.py`).
    is_local: Annotated[bool, Since(8)] = False


class Layer(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One document of a file, with the profiles for which it is merged into the configuration.

    A document with the condition "dev | test" becomes two layers, one for each alternative.
    """

    path: str
    digest: str  # the digest of the encoded document
    #: The layer applies only if the client asks for this profile and has the permission to read it.
    profile: str = ""
    needs: tuple[str, ...] = ()  # further profiles that must be active
    unless: tuple[str, ...] = ()  # profiles that must not be active
    rank: int = 0  # a higher rank overrides a lower one, whatever their profiles
    # A profile name that orders layers of equal rank: the later a client lists the profile, the
    # higher the layer's precedence. "" is the lowest.
    slot: str = ""


class Content(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The files of one application for all profiles, including shared files, and its policies."""

    files: tuple[File, ...] = ()
    layers: tuple[Layer, ...] = ()
    strategy: RolloutStrategy = msgspec.field(default=RolloutStrategy(), name="terms")
    approval: tuple[str, ...] = ()  # the profiles whose changes need approval
    # If several active profiles have a file of the requested name, the first profile wins, as in
    # Spring.
    prefers_first_file: bool = False
    #: Pairs of a profile and the profiles that it activates. The group "" is always active.
    groups: tuple[tuple[str, tuple[str, ...]], ...] = ()
    listed_profiles: Annotated[tuple[str, ...], Since(7)] = ()  # `profiles` of the manifest

    @property
    def profiles(self) -> list[str]:
        """The profiles that the files name."""
        found = {name for each in self.layers for name in (each.profile, *each.needs, *each.unless)}
        found.update(each.profile for each in self.files)
        return sorted(found.union(dict(self.groups)) - {"", DEFAULT})

    @property
    def digests(self) -> dict[str, str]:
        return {each.path: each.digest for each in self.files}

    @property
    def schemas(self) -> list[File]:
        """The JSON Schemas that the merged configuration must satisfy, the shared schema first."""
        return [each for each in self.files if each.role == "schema"]

    @property
    def errors(self) -> list[str]:
        """The error of each broken file that stops the application. A local file stops nothing."""
        broken = (file for file in self.files if file.error and not file.is_local)
        return list(dict.fromkeys(file.error for file in broken))

    @property
    def local_paths(self) -> set[str]:
        return {file.path for file in self.files if file.is_local}

    def selects_local(self, profiles: Sequence[str]) -> bool:
        """Whether these profiles select a local file. Then each read validates them."""
        local = self.local_paths
        return bool(local) and not local.isdisjoint(self.selected_paths(profiles))

    def errors_for(self, profiles: Sequence[str]) -> list[str]:
        """The error of each broken file that these profiles select."""
        active = self.positions(profiles)
        return [each.error for each in self.files if each.error and each.profile in active]

    def select(self, profiles: Sequence[str]) -> list[Layer]:
        """The layers that apply with these profiles, the lowest first."""
        named = {"", *profiles}
        positions = self.positions(profiles)
        chosen = (
            each
            for each in self.layers
            if each.profile in named
            and all(name in positions for name in each.needs)
            and positions.keys().isdisjoint(each.unless)
        )
        ordered = sorted(chosen, key=lambda each: (each.rank, positions[each.slot]))
        # If a document is selected twice, keep only the occurrence with the higher precedence.
        once = {(each.path, each.digest, each.slot): each for each in reversed(ordered)}
        return list(once.values())[::-1]

    def positions(self, profiles: Sequence[str]) -> dict[str, int]:
        """Number the active profiles in order of precedence, including the members of groups.

        For example, `["prod", "eu"]` gives `{"": 0, "prod": 1, "eu": 2}`; "" means no profile.
        """
        groups = dict(self.groups)
        positions = {"": 0}
        for profile in (*(profiles or [DEFAULT]), ""):
            for name in (profile, *groups.get(profile, ())):
                positions.setdefault(name, len(positions))
        return positions

    def activators(self, profile: str) -> list[str]:
        """Return the profiles that activate this profile, with "" if it is active by default."""
        groups = [name for name, members in self.groups if profile in members]
        return [*groups, ""] if DEFAULT in (profile, *groups) else groups

    def find_file(self, name: str, profiles: Sequence[str]) -> File | None:
        """Return the file that a client with these profiles gets when it asks for `name`.

        With the profile `prod`, a request for `logback.xml` prefers `logback-prod.xml`.
        """
        stem, suffix = posixpath.splitext(name)
        keys = []  # pairs of a name and a profile to look for, the best first
        for profile in profiles if self.prefers_first_file else reversed(profiles):
            variant = name if profile == DEFAULT else f"{stem}-{profile}{suffix}"
            keys += [(name, profile), (variant, profile), (variant, "")]
            if not self.prefers_first_file:
                keys.append((f"{profile}/{name}", ""))
        keys.append((name, ""))
        found = (it for it in reversed(self.files) if it.name and (it.name, it.profile) in keys)
        return min(
            found, key=lambda it: (-it.priority, keys.index((it.name, it.profile))), default=None
        )

    def whole_files(self, profiles: Sequence[str]) -> dict[str, File]:
        """Return each name for which `find_file` has an answer, with that answer."""
        named = {"", *profiles}
        candidates = defaultdict(list)
        for file in (each for each in self.files if each.name and each.profile in named):
            for name in names_for(file.name, profiles):
                candidates[name].append(file)
        found = {}
        # A release calls this for each profile. So search only among a name's own candidates.
        for name, files in candidates.items():
            if len(files) == 1 and files[0].name == name:
                found[name] = files[0]
            elif winner := replace(self, files=tuple(files)).find_file(name, profiles):
                found[name] = winner
        return found

    def selected_paths(self, profiles: Sequence[str]) -> set[str]:
        """Return the files of settings that these profiles select."""
        active = self.positions(profiles)
        selected = {it.path for it in self.files if it.role == "values" and it.profile in active}
        # Unless a file is empty, its layers decide: documents and imports can have conditions.
        selected.difference_update(each.path for each in self.layers)
        return selected.union(each.path for each in self.select(profiles))

    def is_springs(self, path: str) -> bool:
        """Whether the repository has Spring's layout, and Spring would parse such a file."""
        return self.prefers_first_file and path.endswith(SPRING_SUFFIXES)


def names_for(name: str, profiles: Sequence[str]) -> set[str]:
    """Return the names under which `find_file` considers a file that is named `name`."""
    names = {name}
    for profile in (each for each in profiles if each in name):
        names.add(name.removeprefix(f"{profile}/"))
        # Try each occurrence, because a profile may itself contain a dot.
        for match in re.finditer(f"-(?={re.escape(profile)}(\\.[^./]*)?$)", name):
            names.add(name[: match.start()] + (match[1] or ""))
    return names


def digest_of(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def is_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def validate_name(name: str) -> None:
    """Raise `InvalidInput` unless an application or a profile may have this name."""
    if not is_name(name):
        raise InvalidInput(
            f"{name[:128]!r} is not a valid name for an application or a profile: "
            "use up to 128 letters, digits and _ . @ -"
        )
