"""The optional manifest, `registry.yaml`."""

import re
from typing import Annotated, Any, Literal, override

import msgspec
import yaml

from registry.appconfig.documents.parser import DIALECTS, FORMATS, reading
from registry.appconfig.documents.values import Dialect, FileFormat
from registry.appconfig.documents.yaml_format import syntax_error
from registry.appconfig.files.paths import validate_path
from registry.appconfig.files.profile_selection import MANIFEST, validate_name
from registry.appconfig.files.rollout_strategy import EACH_PROFILE, RolloutStrategy
from registry.errors import InvalidInput
from registry.values.text.file_text import file_text
from registry.values.text.hazards import validate_intact

LayoutName = Literal["", "folders", "spring"]

_LENGTH_MAX = 1 << 20
_ENCODINGS = {"utf8": "utf-8", "iso88591": "iso-8859-1", "latin1": "iso-8859-1"}
_SHORT = msgspec.Meta(max_length=255)
_Text = Annotated[str, _SHORT]
_Texts = Annotated[tuple[_Text, ...], msgspec.Meta(max_length=1000)]


class Rule(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An entry of `files` in the manifest: how to read the files that match the pattern `path`.

    The files of a later rule override the files of an earlier rule.
    """

    path: _Text
    app: _Text | _Texts = ()  # if unset and the pattern has no {app}: all applications
    profile: _Text = ""
    format: Annotated[FileFormat, _SHORT] = ""  # by default from the file's suffix
    dialect: Annotated[Dialect, _SHORT] = ""
    sections: bool = False  # the top-level keys are profiles
    name: _Text = ""  # the name by which clients fetch a file with `format: whole`

    def __post_init__(self) -> None:
        _validate_choice("format", self.format, [*FORMATS, "whole", "schema"])
        _validate_choice("dialect", self.dialect, [each for each in DIALECTS if each])
        validate_path(self.name or MANIFEST)
        _validate_slashes("path", self.path)
        for key, value in ("app", self.app), ("profile", self.profile):
            if value and f"{{{key}}}" in self.path:
                raise ValueError(f"use either {{{key}}} in the path or `{key}`")

    @property
    def apps(self) -> tuple[str, ...]:
        return (self.app,) if isinstance(self.app, str) else tuple(dict.fromkeys(self.app))


class Policy(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How releases are rolled out."""

    steps: _Texts = ()
    bake: _Text = ""
    grace: _Text = ""
    timeout: _Text = ""
    services: _Texts = ()
    exclude: _Texts = ()
    approval: bool | Annotated[tuple[_Text, ...], msgspec.Meta(max_length=100)] | None = None

    @property
    def strategy(self) -> RolloutStrategy:
        """The parsed steps and durations. Raises `InvalidInput` if they are invalid."""
        return RolloutStrategy.parse(
            self.steps, self.bake, self.grace, self.timeout, self.services, self.exclude
        )


class Policies(Policy, frozen=True, kw_only=True):
    """The rollout policy of the whole directory, with exceptions for single applications."""

    applications: dict[_Text, Policy] = {}

    def strategy_of(self, owner: str) -> RolloutStrategy:
        return self.applications.get(owner, self).strategy.over(self.strategy)

    def approval_of(self, owner: str) -> tuple[str, ...]:
        own = self.applications.get(owner, self).approval
        found = self.approval if own is None else own
        return (EACH_PROFILE,) if found is True else tuple(sorted(found or ()))


class Manifest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    layout: LayoutName = ""  # for the files that match no rule
    search_paths: _Texts = ()  # as in Spring Cloud Config Server; implies `layout: spring`
    applications: _Texts = ()  # the directory's applications: names, or prefixes such as web-*
    profiles: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=100)] = ()
    files: Annotated[tuple[Rule, ...], msgspec.Meta(max_length=1000)] = ()
    ignore: _Texts = ()
    #: The encoding of properties, env and INI files: UTF-8, or ISO-8859-1 for Spring's properties.
    encoding: _Text = ""
    rollout: Policies = msgspec.field(default_factory=Policies)

    def __post_init__(self) -> None:
        for each in self.search_paths:
            _validate_slashes("search_paths", each)
        encoding = _ENCODINGS.get(re.sub("[-_]", "", self.encoding.lower()), self.encoding)
        _validate_choice("encoding", encoding, [*dict.fromkeys(_ENCODINGS.values())])
        msgspec.structs.force_setattr(self, "encoding", encoding)


def _validate_slashes(key: str, pattern: str) -> None:
    if "\\" in pattern:
        raise ValueError(f"`{key}` has a backslash: write / between directories")


def _validate_choice(key: str, value: str, choices: list[str]) -> None:
    if value and value not in choices:
        raise ValueError(f"{value!r} is not a valid {key}: use one of {', '.join(choices)}")


class _Loader(yaml.BaseLoader):
    """A YAML loader that keeps scalars as text, since `no` or `1.10` may be a profile's name."""

    @override
    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        found = super().construct_mapping(node, deep)
        if len(found) < len(node.value):
            names = [key.value for key, _ in node.value]
            first = {name: at for at, name in reversed(list(enumerate(names)))}
            again = next(node.value[at][0] for at, name in enumerate(names) if first[name] != at)
            line = again.start_mark.line + 1
            raise InvalidInput(f"a key is repeated: join its values (at line {line})")
        return found


def read_manifest(data: bytes | None) -> Manifest:
    """Parse `registry.yaml`, or return the defaults if `data` is None. Raises `InvalidInput`."""
    try:
        with reading():
            validate_intact(text := file_text(data or b""))
            if len(text) > _LENGTH_MAX:
                raise InvalidInput(f"it has over {_LENGTH_MAX >> 20} MiB")
            tree = _Loader(text).get_single_data()
        manifest = msgspec.convert(tree or {}, Manifest, strict=False)
        claimed = (each.removesuffix("*") for each in manifest.applications if each != "*")
        for name in (*claimed, *manifest.profiles, *manifest.rollout.applications):
            validate_name(name)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        where = f"{MANIFEST}, line {mark.line + 1}" if mark else MANIFEST
        line = "".join(text.splitlines()[mark.line : mark.line + 1]) if mark else ""
        advice = '. Quote patterns: "{app}/*.json"' if {"{", "*"} & set(line) else ""
        raise InvalidInput(f"{where}: invalid YAML: {syntax_error(error, text)}{advice}") from error
    except (msgspec.ValidationError, InvalidInput) as error:
        raise InvalidInput(f"{MANIFEST}: {_with_advice(str(error))}") from error
    return manifest


def _with_advice(error: str) -> str:
    text = error[:400] if error.isprintable() else ascii(error[:400])
    if "unknown field" not in error:
        return text
    if "$.rollout" in error:
        return f"{text}. A rollout has {', '.join(Policies.__struct_fields__)}"
    if "$.files" in error:
        return f"{text}. A rule has {', '.join(Rule.__struct_fields__)}"
    keys = ", ".join(Manifest.__struct_fields__)
    return f"{text}. The manifest has {keys}. If this is an application, name it registry.yml"
