"""The settings in `plugins.settings.backup`."""

from pathlib import Path
from typing import Annotated

import msgspec

_YEAR_S = 365 * 24 * 3600


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The plugin's settings. Without `directory`, the plugin does nothing."""

    directory: str
    interval_s: Annotated[float, msgspec.Meta(ge=1, le=_YEAR_S)] = 3600.0
    #: How many snapshots to keep. Scheduled and extra backups are counted separately, per cluster.
    keep: Annotated[int, msgspec.Meta(ge=1)] = 24

    def __post_init__(self) -> None:
        if not Path(self.directory).is_absolute():
            raise ValueError("directory must be an absolute path")
        if "\0" in self.directory:
            raise ValueError("directory cannot contain a NUL character")
