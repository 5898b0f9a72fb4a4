"""Chooses one of several equal servers, and keeps it until it fails."""

import random
from collections.abc import Sequence


class ServerList:
    """The servers in order of preference; the first one is in use. Has no clock and no network."""

    def __init__(self, rng: random.Random) -> None:
        self._random = rng
        self._servers: list[str] = []

    def __len__(self) -> int:
        return len(self._servers)

    @property
    def servers(self) -> Sequence[str]:
        return tuple(self._servers)

    @property
    def current(self) -> str | None:
        """The server in use, or None if the list is empty."""
        return self._servers[0] if self._servers else None

    def update(self, servers: Sequence[str]) -> bool:
        """Replace the list. Returns whether it has new servers.

        The server in use stays first if it is still listed. New servers are inserted at random
        places after it.
        """
        there = set(servers)
        kept = [server for server in self._servers if server in there]
        new = sorted(there.difference(kept))
        self._random.shuffle(new)
        first = 1 if kept else 0
        for server in new:
            kept.insert(self._random.randint(first, len(kept)), server)
        self._servers = kept
        return bool(new)

    def failed(self, server: str) -> None:
        """Use the next server. `server` moves to the end of the list."""
        if server in self._servers:
            self._servers.remove(server)
            self._servers.append(server)

    def prefer(self, server: str) -> None:
        """Use `server` from now on, if it is listed."""
        self._servers.sort(key=lambda each: each != server)

    def rebalance(self) -> None:
        """Choose a new server at random."""
        self._random.shuffle(self._servers)
