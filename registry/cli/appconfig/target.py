"""Turns a fetched configuration into the files and variables of a program."""

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from registry.api_objects.variables import LEFT_OUT, OfferedVariables
from registry.cli.appconfig.installer import Installer
from registry.cli.appconfig.source import Part, Result, Unusable
from registry.cli.appconfig.supervisor import Changed
from registry.cli.appconfig.variables import Choice, VariableRules
from registry.cli.output import say_bytes
from registry.errors import InvalidInput
from registry.spelling import closest_name, did_you_mean
from registry.values.text.quote import first_few
from registry.values.text.references import expanded, names_in

_NAMES_SHOWN_MAX: Final = 50

#: Matches the API's JSON escapes, such as those of `<`, `>` and `&`. It also matches an escaped
#: backslash, so that the second backslash is not taken for the start of an escape.
_HTML_ESCAPE: Final = re.compile(rb"\\\\|\\u(003c|003e|0026|2028|2029)")


class Output(NamedTuple):
    """A document or file to fetch, and the absolute path to write it to (None for stdout)."""

    part: Part
    path: Path | None
    expands: bool = False  # whether the references in this whole file are filled in

    def content(self, body: bytes, texts: Mapping[str, str]) -> bytes:
        """Return what to write. `texts` are the values for references. Raises `Unusable`."""
        if self.expands:
            try:
                return expanded(_text(body), texts).encode(errors="surrogateescape")
            except InvalidInput as error:
                raise Unusable(f"{self.part['file']} {error}") from error
        if "file" in self.part:
            return body
        if self.part["format"] == "json":
            body = _HTML_ESCAPE.sub(
                lambda at: chr(int(at[1], 16)).encode() if at[1] else at[0], body
            )
        return body + b"\n" if body and not body.endswith(b"\n") else body


@dataclass(kw_only=True)
class Target:
    """Installs configurations on this host as files and, with `rules`, as environment variables."""

    outputs: Sequence[Output]
    rules: VariableRules | None
    #: The further parameters that select and name the variables.
    naming: Part = field(default_factory=dict)
    expands: bool  # whether the references in variables are filled in
    installer: Installer
    masks: bool  # whether secrets are hidden
    #: Whether our supervisor starts the program, and restarts it for new variables.
    starts_program: bool
    say: Callable[[str], None]
    #: The release that -reload gives the program as a canary, before our supervisor learns of it.
    canary_release: int = 0
    _variables: Mapping[str, str] | None = None  # as last installed; None before the first time
    _offered: OfferedVariables = field(default_factory=dict)  # as last installed
    _changes_left_out: tuple[str, ...] = ()
    _remarks: Collection[str] = ()  # as last said

    @property
    def parts(self) -> list[Part]:
        """What to fetch: the outputs, then the values for whole files, and the variables last."""
        parts = [each.part for each in self.outputs]
        if any(each.expands for each in self.outputs):
            parts.append({"format": "texts", "masked": self.masks})
        if self.rules:
            style = {"format": "variables", "skip-nulls": True, "expand": self.expands}
            parts.append({**style, **self.naming})
        return parts

    @property
    def prints(self) -> bool:
        return any(each.path is None for each in self.outputs)

    def apply(self, result: Result) -> Changed:
        """Install a fetched configuration, and return what has changed. Raises `Unusable`."""
        bodies = list(zip(self.outputs, result.bodies, strict=False))
        texts = {}
        if templates := [_text(body) for output, body in bodies if output.expands]:
            texts = _decoded(result.bodies[len(bodies)], dict[str, str])
        offered = _decoded(result.bodies[-1], OfferedVariables) if self.rules else {}
        choice = self._choose(offered, [name for each in templates for name in names_in(each)])
        variables = choice.variables
        files = {}
        for output, body in bodies:
            if output.path:
                files[output.path] = output.content(body, texts)
            else:
                say_bytes(output.content(body, texts), end=b"")
            last_line = body.rstrip().rpartition(b"\n")[2].decode(errors="replace")
            if output.part.get("format") == "env" and last_line.startswith(LEFT_OUT):
                self.say(last_line.removeprefix("# "))
        self.canary_release = result.release if self.installer.reload and result.is_canary else 0
        reloads = self.installer.reloads
        restarts = self.starts_program and variables != self._variables
        is_new = self.installer.install(files, variables, reloads=reloads, restarts=restarts)
        self._note_changes_left_out(offered, choice)
        self._variables = variables
        return Changed(
            variables,
            result.release,
            result.digest,
            has_new_files=is_new,
            is_reloaded=is_new and reloads,
            unfilled=tuple(choice.unfilled),
            changes_left_out=self._changes_left_out,
        )

    def _choose(self, offered: OfferedVariables, references: Iterable[str]) -> Choice:
        """Choose the variables, and say what is new about those that are not set."""
        if not self.rules:
            return Choice({}, {}, [])
        words = {_words_of(name.partition("[")[0]) for name in references}
        choice = self.rules.choose(offered, [name for name in offered if _words_of(name) in words])
        by_reason: dict[str, list[str]] = {}
        for name, reason in choice.left_out.values():
            by_reason.setdefault(reason, []).append(name)
        remarks = [f"left out ({reason}): {_shown(names)}" for reason, names in by_reason.items()]
        for name in choice.unfilled:
            hint = did_you_mean(closest_name(name, offered))
            remarks.append(f"-env has {name}, but no value of the application fills it{hint}")
        for remark in remarks:
            if remark not in self._remarks:
                self.say(remark)
        self._remarks = remarks
        return choice

    def _note_changes_left_out(self, offered: OfferedVariables, choice: Choice) -> None:
        """Name the values that this configuration changes, but that the program does not get."""
        has_all_values = any("file" not in each.part for each in self.outputs)
        if self._variables is not None and offered != self._offered and not has_all_values:
            changed = [name for name in choice.left_out if offered[name] != self._offered.get(name)]
            self._changes_left_out = tuple(changed)
            if changed:
                self.say(f"changed, but not passed on to the program: {_shown(changed)}; see -env")
        self._offered = offered


def _text(body: bytes) -> str:
    return body.decode(errors="surrogateescape")


def _decoded(body: bytes, kind: Any) -> Any:
    try:
        return msgspec.json.decode(body, type=kind)
    except msgspec.DecodeError as error:
        raise Unusable("the answer has no values; is this an agent's address?") from error


def _words_of(name: str) -> tuple[str, ...]:
    """Return what the name of a setting has in common with that of its variable."""
    return tuple(re.findall("[A-Z0-9]+", name.upper()))


def _shown(names: Iterable[str]) -> str:
    return first_few([ascii(name[:100])[1:-1] for name in names], _NAMES_SHOWN_MAX)
