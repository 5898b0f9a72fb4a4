"""Gives a program its new files: runs -check, replaces the files, and runs -reload."""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from registry.cli.appconfig.files import Files, Mode, changed_files, preview, replace_files
from registry.cli.appconfig.source import Unusable
from registry.cli.appconfig.variables import without_credentials
from registry.programs.guardian import now
from registry.programs.program import GRACE_S, Program, inherited_environment

#: In a check command, the directory with the new files.
NEW_FILES: Final = "{}"


class NotReloaded(Unusable):
    """The reload has failed, and the new files stay, since the former files did not help."""


@dataclass(kw_only=True)
class Installer:
    """Installs one set of files again and again. `check` and `reload` are shell commands, or ""."""

    mode: Mode
    check: str
    reload: str
    command_timeout_s: float
    _has_exited: bool = False  # whether our supervisor waits for a change to start the program
    _reloading: Program | None = None  # the -reload command that runs now
    _files: Files = field(default_factory=dict)  # as last installed
    _not_reloaded: Files = field(default_factory=dict)  # the files that stayed after `NotReloaded`

    @property
    def reloads(self) -> bool:
        return bool(self.reload) and not self._has_exited

    def set_alive(self, is_alive: bool) -> None:
        """Note that the program has started or ended. Any thread may call it.

        A reload ends with the program. It may be waiting for the program, and would then hold
        back the rollback that starts the program again.
        """
        self._has_exited = not is_alive
        if not is_alive and (reloading := self._reloading):
            reloading.stop()

    def install(
        self, files: Files, variables: Mapping[str, str], *, reloads: bool, restarts: bool = False
    ) -> bool:
        """Return whether the files have changed. Raises `Unusable`.

        The check gets `variables`. If the program `restarts`, it is checked and not reloaded.
        """
        try:
            changed = changed_files(files, self.mode)
            # The disk may already be up to date because another sidecar writes the same files. So
            # also compare with the files that we installed last.
            is_new = bool(changed or (self._files and files != self._files))
            if self.check and (is_new or restarts):
                self._check(files, variables)
            if reloads and not restarts and (is_new or self._owes_reload(files)):
                self._replace_and_reload(files, changed)
            else:
                replace_files(changed, self.mode)
            self._note_loaded(files)
        except OSError as error:
            raise Unusable(f"cannot write the files: {error}", "write-failed") from error
        self._files = files
        return is_new

    def _check(self, files: Files, variables: Mapping[str, str]) -> None:
        if not files:
            self._run("check", self.check, variables)
            return
        with preview(files) as folder:
            self._run("check", self.check.replace(NEW_FILES, shlex.quote(str(folder))), variables)

    def _replace_and_reload(self, files: Files, changed: Files) -> None:
        """If the reload fails, the former files return only if the program then reloads them.

        A program that is down reloads nothing, and the former files may be why it cannot start.
        """
        former = self._files or {path: path.read_bytes() for path in changed if path.is_file()}
        replace_files(changed, self.mode)
        try:
            self._run("reload", self.reload, {})
        except Unusable as error:
            # A retry leaves the files alone, because the program may start at any moment.
            is_retry = files == self._not_reloaded
            if former and former != files and not is_retry and self._reloads(former):
                self._note_loaded(files)
                raise
            replace_files(changed_files(files, self.mode), self.mode)
            self._not_reloaded = files
            replace_files({_reload_marker(files): b""}, self.mode)
            raise NotReloaded(f"{error}; the new files stay in place", error.kind) from error

    def _reloads(self, files: Files) -> bool:
        try:
            replace_files(files, self.mode)
            self._run("reload", self.reload, {})
        except OSError, Unusable:
            return False
        return True

    def _owes_reload(self, files: Files) -> bool:
        return bool(self._not_reloaded) or _reload_marker(files).exists()

    def _note_loaded(self, files: Files) -> None:
        if self.reload and self._owes_reload(files):
            self._not_reloaded = {}
            _reload_marker(files).unlink(missing_ok=True)

    def _run(self, kind: str, command: str, variables: Mapping[str, str]) -> None:
        """Run a command. Its output may quote secrets, so it goes to stderr and into no report."""
        stop_at = now() + self.command_timeout_s
        with Program(
            ["/bin/sh", "-c", command],
            environment={**without_credentials(inherited_environment()), **variables},
            output=2,
            keeps_background=kind == "reload",
            deadline=(stop_at, stop_at + GRACE_S),
        ) as program:
            status = self._wait_for_reload(program) if kind == "reload" else program.wait()
        if program.has_expired:
            text = f"the {kind} command did not end within {self.command_timeout_s:g} s"
            raise Unusable(text, f"{kind}-failed")
        if status:
            raise Unusable(f"the {kind} command failed with status {status}", f"{kind}-failed")

    def _wait_for_reload(self, reloading: Program) -> int:
        """Return its status, or 0 if the program has ended: our supervisor reports that."""
        self._reloading = reloading
        try:
            if self._has_exited:
                reloading.stop()
            status = reloading.wait()
        finally:
            self._reloading = None
        return 0 if self._has_exited else status


def _reload_marker(files: Files) -> Path:
    """Return the file that tells our next run to reload, although the files are up to date."""
    first = min(files)
    return first.with_name(f".{first.name}.not-reloaded")
