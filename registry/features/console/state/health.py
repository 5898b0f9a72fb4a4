"""The health of services and nodes with its history, as `registry.values.capacity` judges it.

The answers depend on the time, so these queries do not block.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from functools import lru_cache, partial
from itertools import groupby
from typing import Final

from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.state.access import any_token, unfiltered
from registry.state.access.catalog import may_read_check
from registry.state.base import Listing
from registry.state.catalog.health import AllHealth, ServiceHealth
from registry.state.catalog.history import past_of
from registry.state.catalog.records import NODE_CHECKS, fold, node_level_checks
from registry.storage.store import Reader
from registry.values import capacity
from registry.values.capacity import CheckState, InstanceState, ServiceState
from registry.values.catalog import Check, InstanceHealth

#: Outputs are cut to this many characters. The pages of a service and a node have all of them.
OUTPUT_MAX: Final = 512

#: Nodes whose checks a read of all services remembers.
_CACHED_NODES_MAX: Final = 10_000


class ServiceStates(Listing, tag="service-states", frozen=True, kw_only=True):
    """The services at `now_ms`, by name. All services if `name` is ""."""

    now_ms: int
    name: str = ""

    filtered_by = ("node", "service")
    authorize = any_token
    visible = unfiltered

    def rows(self, reader: Reader) -> Generator[ServiceState, None, int]:
        return self.rows_as(ALL_PERMISSIONS, reader)

    def rows_as(
        self, permissions: Permissions, reader: Reader
    ) -> Generator[ServiceState, None, int]:
        judge = partial(_judged, permissions, reader, self.now_ms)

        @lru_cache(_CACHED_NODES_MAX)
        def of_node(name: str) -> list[CheckState]:
            return judge(node_level_checks(reader, name))

        def state(found: InstanceHealth) -> InstanceState:
            service, node = found.service, found.node.node
            checks = of_node(node) + judge(each for each in found.checks if each.service_id)
            return capacity.instance_state(service.name, service.id, node, "", checks)

        instances: Iterable[InstanceHealth]
        if self.name:
            _, instances = ServiceHealth(name=self.name).run_as(permissions, reader)
        else:
            instances = AllHealth().rows_as(permissions, reader)
        for _, group in groupby(instances, key=lambda each: fold(each.service.name)):
            yield capacity.service_state(list(map(state, group)))
        return AllHealth().index(reader)


class NodeStates(Listing, tag="node-states", frozen=True, kw_only=True):
    """The deciding check of each node that does not pass, flaps or has recovered at `now_ms`.

    All such nodes if `name` is "".
    """

    now_ms: int
    name: str = ""

    filtered_by = ("node", "service")
    authorize = any_token
    visible = unfiltered

    def rows(self, reader: Reader) -> Generator[CheckState, None, int]:
        return self.rows_as(ALL_PERMISSIONS, reader)

    def rows_as(self, permissions: Permissions, reader: Reader) -> Generator[CheckState, None, int]:
        of_all = (each.checks for each in NODE_CHECKS.scan(reader))
        for checks in [node_level_checks(reader, self.name)] if self.name else of_all:
            states = capacity.deciding_first(_judged(permissions, reader, self.now_ms, checks))
            if states and (states[0].is_notable or states[0].recovered):
                yield states[0]
        return AllHealth().index(reader)


def _judged(
    permissions: Permissions, reader: Reader, now_ms: int, checks: Iterable[Check]
) -> list[CheckState]:
    readable = (each for each in checks if may_read_check(permissions, each))
    states = (capacity.check_state(each, past_of(reader, each, now_ms)) for each in readable)
    return [replace(each, output=each.output[:OUTPUT_MAX]) for each in states]
