"""Installs a configuration on the host: chooses variables, checks, writes files and reloads."""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from registry.cli.appconfig.files import Files, changed_files, preview, replace_files
from registry.cli.appconfig.source import Part, Result, Unusable
from registry.cli.appconfig.supervisor import Changed
from registry.cli.appconfig.variables import VariableRules, without_credentials
from registry.programs.guardian import now
from registry.programs.program import GRACE_S, Program
from registry.values.text.quote import first_few

#: In a check command, the directory with the new files.
NEW_FILES: Final = "{}"

_NAMES_SHOWN_MAX: Final = 50

#: Matches the API's JSON escapes of `<`, `>` and `&`. It also matches an escaped backslash, so that
#: the second backslash is not taken for the start of an escape.
_HTML_ESCAPE: Final = re.compile(rb"\\\\|\\u00(3c|3e|26)")


class Output(NamedTuple):
    """A document or file to fetch, and the absolute path to write it to (None for stdout)."""

    part: Part
    path: Path | None

    def content(self, body: bytes) -> bytes:
        if "file" in self.part:
            return body
        if self.part["format"] == "json":
            body = _HTML_ESCAPE.sub(lambda at: bytes([int(at[1], 16)]) if at[1] else at[0], body)
        return body + b"\n" if body and not body.endswith(b"\n") else body


@dataclass(kw_only=True)
class Target:
    """Installs configurations on this host as files and, with `rules`, as environment variables."""

    outputs: Sequence[Output]
    rules: VariableRules | None
    mode: int
    check: str
    reload: str
    command_timeout_s: float
    #: Whether our supervisor starts the program, and restarts it for new variables.
    starts_program: bool
    say: Callable[[str], None]
    _files: Files = field(default_factory=dict)  # as last installed
    _variables: Mapping[str, str] | None = None  # as last installed; None before the first time
    _left_out: Mapping[str, list[str]] = field(default_factory=dict)
    _owes_reload: bool = False

    @property
    def parts(self) -> list[Part]:
        variables: list[Part] = [{"format": "variables"}] if self.rules else []
        return [each.part for each in self.outputs] + variables

    @property
    def prints(self) -> bool:
        return any(each.path is None for each in self.outputs)

    def apply(self, result: Result) -> Changed:
        """Install a fetched configuration, and return what has changed. Raises `Unusable`."""
        variables = self._choose_variables(result.bodies[-1])
        files = {}
        for output, body in zip(self.outputs, result.bodies, strict=False):
            if output.path:
                files[output.path] = output.content(body)
            else:
                sys.stdout.buffer.write(output.content(body))
                sys.stdout.buffer.flush()
        try:
            is_new = self._install(files, variables)
        except OSError as error:
            raise Unusable(f"cannot write the files: {error}", "write-failed") from error
        self._files = files
        self._variables = variables
        return Changed(variables, result.release, result.digest, is_new and not self.reload)

    def _install(self, files: Files, variables: Mapping[str, str]) -> bool:
        """Run -check, write the files and run -reload. Return whether the files have changed."""
        changed = changed_files(files, self.mode)
        # The disk may already be up to date because another sidecar writes the same files. So also
        # compare with the files that we installed last.
        is_new = bool(changed or (self._files and files != self._files))
        restarts = self.starts_program and variables != self._variables
        if self.check and (is_new or restarts):
            self._check(files, variables)
        if self.reload and (is_new or self._owes_reload) and not restarts:
            self._replace_and_reload(changed)
        else:
            replace_files(changed, self.mode)
        return is_new

    def _check(self, files: Files, variables: Mapping[str, str]) -> None:
        if not files:
            self._run("check", self.check, variables)
            return
        with preview(files) as folder:
            self._run("check", self.check.replace(NEW_FILES, shlex.quote(str(folder))), variables)

    def _replace_and_reload(self, changed: Files) -> None:
        former = self._files or {path: path.read_bytes() for path in changed if path.is_file()}
        replace_files(changed, self.mode)
        self._owes_reload = True
        try:
            self._run("reload", self.reload, {})
        except Unusable:
            with suppress(OSError):  # restore the old files, which a restart of the program needs
                replace_files(former, self.mode)
            raise
        self._owes_reload = False

    def _run(self, kind: str, command: str, variables: Mapping[str, str]) -> None:
        """Run a command. Its output may quote secrets, so it goes to stderr and into no report."""
        stop_at = now() + self.command_timeout_s
        with Program(
            ["/bin/sh", "-c", command],
            environment={**without_credentials(os.environ), **variables},
            output=2,
            keeps_background=kind == "reload",
            deadline=(stop_at, stop_at + GRACE_S),
        ) as program:
            status = program.wait()
        if program.has_expired:
            text = f"the {kind} command did not end within {self.command_timeout_s:g} s"
            raise Unusable(text, f"{kind}-failed")
        if status:
            raise Unusable(f"the {kind} command failed with status {status}", f"{kind}-failed")

    def _choose_variables(self, body: bytes) -> Mapping[str, str]:
        if not self.rules:
            return {}
        try:
            offered = msgspec.json.decode(body, type=dict[str, str | None])
        except msgspec.DecodeError as error:
            raise Unusable("the answer has no variables; is this an agent's address?") from error
        chosen, left_out = self.rules.choose(offered)
        for reason, names in left_out.items():
            if names != self._left_out.get(reason):
                shown = first_few([ascii(name[:100])[1:-1] for name in names], _NAMES_SHOWN_MAX)
                self.say(f"left out ({reason}): {shown}")
        self._left_out = left_out
        return chosen
