"""How far a server can rely on its catalog."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field


@dataclass(slots=True)
class CatalogTrust:
    """What `registry.server.cluster.warm_up` tells the reads of the catalog."""

    #: Not set while the catalog may lack the records of agents.
    is_warm: asyncio.Event = field(default_factory=asyncio.Event)
    #: When this warm-up began, if it follows a restore or a blank start and not only a restart.
    lost_at_s: float | None = None
