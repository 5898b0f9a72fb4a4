"""Renders the templates whose data has changed, and installs their files."""

import random
import stat
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NoReturn

from registry.cli.appconfig.options import installer_of
from registry.cli.appconfig.source import Unusable
from registry.cli.command import CommandError, Invocation
from registry.cli.output import say_aside, say_bytes
from registry.cli.template.cache import Cache
from registry.cli.template.queries import Query
from registry.cli.template.subscriptions import Subscriptions
from registry.cli.template.template_file import TemplateFailed, TemplateFile
from registry.client import Client, Settings
from registry.errors import ConfigError
from registry.runtime.backoff import Backoff
from registry.values.text.quote import first_few

#: The pauses before a failed template, check or reload is tried again without a change.
RETRY = Backoff(1, 30)

_TEXTS_SHOWN_MAX: Final = 5


def say(text: str) -> None:
    say_aside(f"registry template: {text.strip()}")


@dataclass(slots=True)
class _Output:
    template: TemplateFile
    path: Path | None
    content: bytes | None = None  # the last good result
    is_secret: bool = False  # whether any result has used configuration
    is_due: bool = True  # whether it must be rendered: its data has changed, or it has failed
    failure: str = ""  # as last said
    replaced: set[str] = field(default_factory=set)  # as last said


class Renderer:
    """A template that fails keeps its file, and does not hold back the others."""

    def __init__(
        self, call: Invocation, settings: Settings, pairs: Sequence[tuple[Path, Path | None]]
    ) -> None:
        """Raises `CommandError` if a template cannot be read."""
        self._cache = Cache(Client(settings), say)
        self._mode: int | None = call["mode"]
        self._installer = installer_of(call, self._mode_of, has_files=True)
        self._install_failure = ""  # as last said
        self._must_read = False
        try:
            self._outputs = [_Output(TemplateFile(one, self._cache), path) for one, path in pairs]
        except TemplateFailed as error:
            raise CommandError(f"Error reading the template: {error}") from error

    def print(self) -> bool:
        """Print the results, and return whether every template has one."""
        is_complete = self._render()
        for output in self._outputs:
            if output.content is not None:
                if len(self._outputs) > 1:
                    print(f"==> {output.template.path} <==")
                say_bytes(output.content, end=b"")
        return is_complete

    def install(self) -> bool:
        """Bring the files up to date, and return whether nothing has failed."""
        is_complete = self._render()
        files = {
            output.path: output.content
            for output in self._outputs
            if output.path and output.content is not None
        }
        try:
            if files and self._installer.install(files, {}, reloads=self._installer.reloads):
                say(f"updated {first_few(list(map(str, files)), _TEXTS_SHOWN_MAX)}")
        except Unusable as error:
            if str(error) != self._install_failure:
                self._install_failure = str(error)
                say(str(error))
            return False
        self._install_failure = ""
        return is_complete

    def follow(self, subscriptions: Subscriptions, settle_s: float) -> NoReturn:
        subscriptions.start()
        self._begin_round(set())  # a SIGHUP may have come while the agent was away
        failures = 0
        while True:
            failures = 0 if self.install() else failures + 1
            queries = {query for output in self._outputs for query in output.template.queries}
            self._cache.keep_only(queries)
            subscriptions.follow(queries)
            while True:
                retry_s = RETRY.pause_s(failures - 1, random.Random()) if failures else None
                outdated = subscriptions.wait(settle_s, retry_s)
                if self._begin_round(outdated) or failures:
                    break

    def ask_to_read(self, subscriptions: Subscriptions) -> None:
        """Have `follow` read the templates again. A signal handler may call it."""
        self._must_read = True
        subscriptions.reset()

    def _begin_round(self, outdated: set[Query]) -> bool:
        """Return whether a template must be rendered."""
        try:
            self._cache.client = Client(self._cache.client.settings)  # reads a replaced token file
        except ConfigError as error:
            say(str(error))
        changed = self._cache.refresh(outdated)
        must_read, self._must_read = self._must_read, False
        for output in self._outputs:
            output.is_due |= must_read or not changed.isdisjoint(output.template.queries)
            try:
                if must_read:
                    output.template.read()
            except TemplateFailed as error:
                say(f"{error}; the former template stays in use")
        return any(output.is_due for output in self._outputs)

    def _render(self) -> bool:
        for output in self._outputs:
            if output.is_due:
                try:
                    self._render_one(output)
                except TemplateFailed as error:
                    if str(error) != output.failure:
                        output.failure = str(error)
                        say(f"{error}; {output.path} stays as it is" if output.path else str(error))
        return not any(output.is_due for output in self._outputs)

    def _render_one(self, output: _Output) -> None:
        output.content, replaced = output.template.render()
        output.is_secret |= any(query.reads_configuration for query in output.template.queries)
        output.is_due = False
        output.failure = ""
        if new := replaced - output.replaced:
            say(
                f"{output.template.path}: printed {_shown(new)} with _ for each unsafe character; "
                "the filter tojson prints the exact text"
            )
        output.replaced = replaced

    def _mode_of(self, path: Path) -> int:
        if self._mode is not None:
            return self._mode
        if any(output.is_secret and output.path == path for output in self._outputs):
            return 0o600
        return stat.S_IMODE(path.stat().st_mode) if path.exists() else 0o644


def _shown(texts: Iterable[str]) -> str:
    return first_few([ascii(text[:100]) for text in sorted(texts)], _TEXTS_SHOWN_MAX)
