"""Queries that tell DNS whether a name without records has other names below it (RFC 8020)."""

from __future__ import annotations

import ipaddress

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Query, max_index
from registry.state.catalog.permissions import may_read_node, may_read_service
from registry.state.catalog.records import NODES, SERVICES, fold
from registry.storage.store import Reader


class HasNamesBelow(Query, tag="names-below", frozen=True, kw_only=True):
    """Whether the name of a "node" ends with `.name`, or an "address" is in a network.

    The query scans a table, but only negative answers need it.
    """

    kind: str
    name: str

    authorize = any_token
    visible = unfiltered

    def run(self, reader: Reader) -> tuple[int, bool]:
        return self.run_as(ALL_PERMISSIONS, reader)

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, bool]:
        ending = f".{fold(self.name)}"
        if self.kind == "node":
            nodes = (each for each in NODES.scan(reader) if fold(each.node).endswith(ending))
            found = any(may_read_node(permissions, each) for each in nodes)
        else:
            found = any(
                self._holds(each.address) and may_read_node(permissions, each)
                for each in NODES.scan(reader)
            ) or any(
                self._holds(each.address)
                and may_read_service(permissions, each)
                and may_read_node(permissions, each)
                for each in SERVICES.scan(reader)
            )
        return max_index(reader, "nodes", "services"), found

    def _holds(self, address: str) -> bool:
        """Whether the reverse name of the address is `name`, or below it."""
        try:
            pointer = ipaddress.ip_address(address).reverse_pointer
        except ValueError:
            return False
        return f".{pointer}".endswith(f".{self.name}")
