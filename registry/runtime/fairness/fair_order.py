"""Chooses which stored entry, such as a lease, is dropped when a store is full."""

import sys
from collections import OrderedDict

from registry.runtime.fairness.budget import Budget, Claim
from registry.runtime.fairness.flow_keys import FlowKey


class FairOrder[K]:
    """Chooses what a full store drops: the oldest key of the caller that stores the most."""

    def __init__(self) -> None:
        # Only for counting: the store enforces the limit itself.
        self._budget = Budget(sys.maxsize, "entries")
        self._entries: dict[K, tuple[FlowKey, int]] = {}
        self._shares: dict[FlowKey, tuple[Claim, OrderedDict[K, None]]] = {}

    @property
    def size(self) -> int:
        return self._budget.held

    def put(self, key: K, caller: FlowKey, size: int) -> None:
        """Add a new key with a size above 0."""
        self._entries[key] = caller, size
        if caller not in self._shares:
            self._shares[caller] = Claim(self._budget, caller, lambda: None), OrderedDict()
        claim, keys = self._shares[caller]
        keys[key] = None
        claim.resize(claim.held + size)

    def remove(self, key: K) -> None:
        caller, size = self._entries.pop(key)
        claim, keys = self._shares[caller]
        del keys[key]
        claim.resize(claim.held - size)
        if not keys:
            del self._shares[caller]

    def next_to_drop(self) -> K:
        return next(iter(self._shares[self._budget.largest().caller][1]))
