"""One example for each family of commands and queries. A new family needs only an entry here.

The tests of waking readers, hidden rows, restores, permissions and other Pythons all take it from
here. The catalog, keys, sessions, releases and access control affect each other, so they have
random histories instead (`random_commands`, `random_acl`).
"""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from registry.features.appconfig.store.chunks import StoreChunk
from registry.state.authority import AgentAuthority, CreateAuthority, GetAuthorityCertificate
from registry.state.base import Command, Query
from registry.state.operator import AutopilotSettings, GetAutopilot, SetAutopilot
from registry.state.plugin_store import StoreGet, StoreList, StoreWrite
from support.agents.state import START_MS

#: For a guard that finds a command, query or table without an example.
REMEDY: Final = "add them to FAMILIES in tests/support/inputs/families.py"


class Family(NamedTuple):
    """The functions get a name such as "web". Use it for the service, node or key."""

    #: Each command of the family. They succeed in this order, and leave a row in each table.
    commands: Callable[[str], list[Command]]
    #: Each query of the family, reading what those commands have written.
    queries: Callable[[str], list[Query]]
    #: For each table, the resource and name on which a token needs write to change a row. `{0}` is
    #: the first part of the row's key, as in `("service", "{0}")`. None allows no token.
    owners: Mapping[str, tuple[str, str] | None]


FAMILIES: Final = [
    Family(
        lambda name: [
            StoreWrite(plugin="p", key=name, value=it) for it in (b"1", None, bytes(200))
        ],
        lambda name: [
            StoreGet(plugin="p", key=name),
            *(StoreList(plugin="p", prefix=each) for each in ("", name)),
        ],
        dict.fromkeys(("plugin-keys", "plugin-usage"), ("key", "_plugins/{0}/")),
    ),
    Family(
        lambda name: [SetAutopilot(settings=AutopilotSettings(min_quorum=len(name)))],
        lambda name: [GetAutopilot()],
        {"operator": ("operator", "")},
    ),
    Family(
        lambda name: [CreateAuthority(authority=AgentAuthority(certificate=name, key="k"))],
        lambda name: [GetAuthorityCertificate()],
        {"authority": None},
    ),
    Family(
        lambda name: [StoreChunk(number=it, data=name.encode()) for it in (0, 1)],
        lambda name: [],
        {"config-pieces": None},
    ),
]

#: The names that the random histories and the narrow tokens of the tests use.
NAMES: Final = ("web", "db", "n1", "a", "ab")

FAMILY_OWNERS: Final = {table: it for each in FAMILIES for table, it in each.owners.items()}


def family_commands(*names: str) -> list[Command]:
    found = (it for name in names or NAMES for each in FAMILIES for it in each.commands(name))
    return [replace(each, now_ms=START_MS) for each in found]


def family_queries(*names: str) -> list[Query]:
    return [it for name in names or NAMES for each in FAMILIES for it in each.queries(name)]
