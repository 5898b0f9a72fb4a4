"""A source for pydantic-settings. It needs the extra `pydantic`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Unpack

from pydantic import BaseModel
from pydantic_settings import BaseSettings, InitSettingsSource
from pydantic_settings.sources import DefaultSettingsSource

from .client import ConfigOptions
from .sync import SyncRegistry


class RegistrySource(InitSettingsSource):
    """The configuration of `app`, read once. The options are those of `Registry.config`.

    It must be the last source: it validates the configuration together with the values of the
    earlier ones. `client` makes the `SyncRegistry`.
    """

    def __init__(
        self,
        settings_cls: type[BaseSettings],
        app: str,
        *,
        client: Callable[[], SyncRegistry] = SyncRegistry,
        **options: Unpack[ConfigOptions],
    ) -> None:
        super().__init__(settings_cls, {})
        self._app = app
        self._client = client
        self._options = options

    def __call__(self) -> dict[str, Any]:
        # A stand-in type: converting to it validates the merged settings, but returns only the
        # values from the registry.
        values = type(self.settings_cls.__name__, (), {"model_validate": self._validated})
        with self._client() as registry:
            registry._registry._follows = False
            found: dict[str, Any] = registry.config(self._app, into=values, **self._options).value
        return found

    def _validated(self, document: dict[str, Any]) -> dict[str, Any]:
        settings = self.settings_cls
        own = InitSettingsSource(settings, document)()
        merged = _merged(_merged(DefaultSettingsSource(settings)(), own), self.current_state)
        # Skip the `__init__` of the settings class, which would call the sources again.
        BaseModel.__init__(settings.__new__(settings), **merged)
        return own


def _merged(lower: Any, higher: Any) -> Any:
    if not (isinstance(lower, dict) and isinstance(higher, dict)):
        return higher
    return lower | {name: _merged(lower.get(name), value) for name, value in higher.items()}
