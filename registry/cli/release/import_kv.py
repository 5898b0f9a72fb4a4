"""`release import`: converts configuration in the KV store to a directory of files.

Folders of keys become files named `APP/PROFILE.yaml`. Spring Cloud Config's layout would change
their precedence: there `application-prod.yml` overrides `web.yml`, while in Consul `web/` overrides
`application,prod/`. For keys of Spring Cloud Consul, a manifest is added so that the files are
still parsed by Spring's rules.
"""

import base64
import re
import sys
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import yaml

from registry.appconfig.files.profile_selection import MANIFEST
from registry.cli.command import CommandError, Invocation, UsageError, command, fails_as
from registry.cli.release.directory import write_directory
from registry.client import key_path
from registry.values.text.goflags import switch

#: Matches APP or APP,PROFILE. A profile cannot be "default" or "schema", whose files mean something
#: else.
_FOLDER: Final = re.compile(r"([^\W_][\w.-]*)(?:,(?!default$|schema$)([^\W_][\w.-]*))?", re.ASCII)
_SPRING_FILE: Final = re.compile(r"[^\W_][\w.-]*\.(ya?ml|properties)", re.ASCII)
_PROPERTY: Final = re.compile(r"^[ \t]*[\w.\[\]-]+[ \t]*=", re.MULTILINE)

#: A release refuses values that are nested more deeply.
_DEPTH_MAX: Final = 64

_SPRING_MANIFEST: Final = """\
# The keys were those of Spring Cloud Consul, so the files are read by Spring's rules.
encoding: utf-8
files:
  - {path: "{app}/default.*", dialect: spring}
  - {path: "{app}/{profile}.*", dialect: spring}
"""
_ALL_NAMES: Final = """\
# Any application may read _shared. If you have other repositories, list the names here.
applications: ["*"]
"""


@command(
    "release import [options] PREFIX DIRECTORY",
    switch(
        "files", "Take Spring's files, such as web-prod.yml, although there are also directories."
    ),
    flags_anywhere=True,
    is_read=True,
)
def run(call: Invocation) -> None:
    """Writes the keys below a prefix into a new directory, which `release apply` accepts.

    Each directory below the prefix is an application: web/db/host becomes db.host in
    web/default.yaml. As in Spring Cloud Consul, web,prod/ is a profile, application/ is shared,
    and a lone key `data` is a document of YAML or properties. If there are no directories, files
    such as web-prod.yml are copied. Values stay text, and the keys stay as they are.

    $ registry release import config/ my-config
    """
    if len(call.arguments) != 2 or not call.arguments[1]:
        raise UsageError("Give the PREFIX of the keys, and a new DIRECTORY")
    prefix = f"{call.arguments[0].strip('/')}/".lstrip("/")
    root = Path(call.arguments[1])
    keys = _read_keys(call, prefix)
    repository = _Repository()
    if call["files"] or not any("/" in key for key in keys):
        repository.add_files(keys)
    else:
        repository.add_folders(keys)
    for key, remark in sorted(repository.remarks.items()):
        print(f"{prefix + key!r} {remark}")
    if not repository.files:
        raise CommandError(f"Found nothing to import: expected keys such as {prefix}APP/NAME")
    write_directory(root, repository.files)
    for name in sorted(repository.files):
        print(f"Wrote {root / name}")
    print(f"Remove any passwords before you commit. Then run `registry release plan {root}`.")


def _read_keys(call: Invocation, prefix: str) -> dict[str, bytes]:
    """The values by their keys without the prefix. The empty markers of folders are skipped."""
    with fails_as("Error reading the keys"):
        found = call.client.get(key_path("/v1/kv", prefix), {"recurse": True}, accept=(200, 404))
    if found.incomplete:
        raise CommandError(f"{found.incomplete}: use a token that may read all of {prefix!r}")
    return {
        row["Key"].removeprefix(prefix): base64.b64decode(row["Value"] or "")
        for row in (found.json() if found.status == 200 else [])
        if row["Value"] or not row["Key"].endswith("/")
    }


@dataclass(slots=True)
class _Repository:
    """The files to write, and a warning for each key that is skipped or should be reviewed."""

    files: dict[str, bytes] = field(default_factory=dict)
    remarks: dict[str, str] = field(default_factory=dict)

    def add_files(self, keys: dict[str, bytes]) -> None:
        for key, value in keys.items():
            if not _SPRING_FILE.fullmatch(key):
                self.remarks[key] = "is left out: it is no file such as web-prod.yml"
                continue
            self.files[key] = value
            if key.startswith("application-"):
                self.remarks[key] = "now overrides each APP.yml, as in Spring's Config Server"

    def add_folders(self, keys: dict[str, bytes]) -> None:
        folders: dict[str, dict[str, str]] = defaultdict(dict)
        for key, value in keys.items():
            if error := _key_error(key, value):
                self.remarks[key] = f"is left out: {error}"
            else:
                folder, _, name = key.partition("/")
                folders[folder][name] = value.decode()
        # Give each application a default file, even an empty one: the layout is recognized by it.
        for folder in list(folders):
            folders.setdefault(folder.partition(",")[0], {})
        for folder, values in folders.items():
            app, _, profile = folder.partition(",")
            format, text = self._document(folder, values)
            owner = "_shared" if app == "application" else app
            self.files[f"{owner}/{profile or 'default'}.{format}"] = text.encode()
        if "application" in folders:
            self.files[MANIFEST] = (_SPRING_MANIFEST + _ALL_NAMES).encode()
        elif any("," in folder or [*values] == ["data"] for folder, values in folders.items()):
            self.files[MANIFEST] = _SPRING_MANIFEST.encode()

    def _document(self, folder: str, values: dict[str, str]) -> tuple[str, str]:
        """Convert the keys of one KV folder to a file. Return its format and its text."""
        data = values.get("data", "")
        if len(values) == 1 and (format := _format_of(data)):
            if "on-profile" in data or re.search(r"\S\s*\n#?---", data):
                self.remarks[f"{folder}/data"] = "has sections: move each profile to its own file"
            return format, data
        if "\n" in data or _format_of(data):
            reason = "its directory has other keys" if len(values) > 1 else "it cannot be parsed"
            self.remarks[f"{folder}/data"] = f"is kept as one value of text, because {reason}"
        by_name: dict[str, str] = {}
        for key in values:
            if (first := by_name.setdefault(key.replace("/", "."), key)) != key:
                self.remarks[f"{folder}/{key}"] = f"is left out: it has the same name as {first!r}"
        tree = _nested({key: values[key] for key in by_name.values()})
        return "yaml", yaml.dump(tree, Dumper=_Dumper, allow_unicode=True, width=sys.maxsize)


def _key_error(key: str, value: bytes) -> str | None:
    folder, slash, name = key.partition("/")
    if not slash and _SPRING_FILE.fullmatch(key):
        return "import Spring's files into another directory, with -files"
    if not slash:
        return "it is not in the directory of an application"
    if not _FOLDER.fullmatch(folder):
        return f"{folder!r} is no valid APP or APP,PROFILE"
    if "" in name.split("/") or len(re.split(r"[/.\[]", name)) > _DEPTH_MAX:
        return "its name has an empty part, or too many parts"
    if b"\0" in value or value.decode(errors="replace").encode() != value:
        return "its value is binary; save it as a file with `kv get`"
    return None


def _format_of(text: str) -> str | None:
    """Return "yaml" or "properties" if the text is such a document."""
    with suppress(yaml.YAMLError, RecursionError):
        nodes = yaml.compose_all(text, yaml.SafeLoader)
        mappings = [node for node in nodes if isinstance(node, yaml.MappingNode)]
        names = [str(name.value) for mapping in mappings for name, _ in mapping.value]
        # `greeting=Note: hello` is valid YAML, but is meant as a property.
        if mappings and not any("=" in name for name in names):
            return "yaml"
    return "properties" if _PROPERTY.search(text) else None


class _Value(str):
    """Text that is always written in quotes, so that no YAML version reads it as another type."""

    __slots__ = ()


class _Dumper(yaml.SafeDumper):
    def represent_text(self, text: str) -> yaml.ScalarNode:
        is_word = not isinstance(text, _Value) and text[:1].isalpha() and text.isprintable()
        is_block = "\n" in text and text.replace("\n", "").isprintable()
        style = None if is_word else "|" if is_block else '"'
        return self.represent_scalar("tag:yaml.org,2002:str", str(text), style)


_Dumper.add_representer(str, _Dumper.represent_text)
_Dumper.add_representer(_Value, _Dumper.represent_text)


def _nested(values: dict[str, str]) -> dict[str, Any]:
    """Nest keys at their slashes. If `db` has a value, `db/host` is written as `db.host`."""
    tree: dict[str, Any] = {}
    for key in sorted(values):  # a key comes before the keys below it
        node = tree
        (name, *rest) = key.split("/")
        for word in rest:
            if isinstance(node.get(name), str):
                name = f"{name}.{word}"
            else:
                node = node.setdefault(name, {})
                name = word
        node[name] = _Value(values[key])
    return tree
