"""Collects the errors in a configuration, so that the user sees all of them at once."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec

from registry.errors import ConfigError, ConfigErrors

_Locate = Callable[[ConfigError], ConfigError]


class InvalidKey(ConfigError):
    """One key is wrong. The reason contains the full key, so the message does not repeat it."""

    def __init__(self, path: str, reason: str, *, file: str | None = None) -> None:
        super().__init__(reason, file=file)
        self.field = path


class MissingOnHost(InvalidKey):
    """A setting names a file or address that this host lacks. It may be valid on another host."""


class ScriptsOff(InvalidKey):
    """A definition in a file has a script check, but script checks are off."""


class ErrorCollector(msgspec.Struct):
    """The errors found so far, in order."""

    found: list[ConfigError] = msgspec.field(default_factory=list)

    @contextmanager
    def collect(self, located: _Locate | None = None) -> Iterator[None]:
        """Add a `ConfigError` that the block raises. `located` adds its file and line."""
        try:
            yield
        except ConfigError as error:
            self.found += map(located, error.errors) if located else error.errors

    def add(self, error: ConfigError) -> None:
        self.found += error.errors

    @property
    def error(self) -> ConfigError:
        """All errors as one exception."""
        return self.found[0] if len(self.found) == 1 else ConfigErrors(self.found)

    def raise_any(self) -> None:
        """Raise all errors as one exception, if there are any."""
        if self.found:
            raise self.error
