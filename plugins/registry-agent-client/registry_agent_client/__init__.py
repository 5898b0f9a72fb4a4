"""The client for Python applications: configuration, services, discovery, locks and keys.

Start at `Registry` in `client.py`. All logic is async; `SyncRegistry` runs it in a thread. The
package speaks only HTTP to an agent, and imports nothing of the server.
"""

from .asgi import Lifespan
from .changes import Changes
from .client import Registry
from .config import Config
from .discovery import Discovery, Instance
from .errors import (
    ConfigRejected,
    LockLost,
    LockTimeout,
    NoInstance,
    OutcomeUnknown,
    Refused,
    RegistryError,
    Unavailable,
)
from .keys import Entry
from .locks import Holder, Lock
from .services import Service
from .sync import SyncChanges, SyncConfig, SyncDiscovery, SyncLock, SyncRegistry

__all__ = [
    "Changes",
    "Config",
    "ConfigRejected",
    "Discovery",
    "Entry",
    "Holder",
    "Instance",
    "Lifespan",
    "Lock",
    "LockLost",
    "LockTimeout",
    "NoInstance",
    "OutcomeUnknown",
    "Refused",
    "Registry",
    "RegistryError",
    "Service",
    "SyncChanges",
    "SyncConfig",
    "SyncDiscovery",
    "SyncLock",
    "SyncRegistry",
    "Unavailable",
]
