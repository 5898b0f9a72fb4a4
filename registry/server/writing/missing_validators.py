"""Lets the leader see that another server has a validator which it lacks.

A server announces its validators in a gossip tag. Such a validator counts as one that fails: with
`on_failure="refuse"` the leader refuses the writes under its prefix, otherwise it logs a warning.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from registry.hooks import KvValidator
from registry.server.consensus import ClusterConsensus
from registry.server.peers.members import server_of
from registry.values.members import Member

logger = logging.getLogger("registry.server")

VALIDATORS_TAG: Final = "validators"


class MissingValidator(NamedTuple):
    server: str  # the name of one that has it
    digest: str  # of the validator's name and whole prefix
    prefix: str  # may be shortened
    refuses: bool


def validators_tag(validators: Sequence[KvValidator], bytes_max: int) -> str:
    """Such as "3f2a1c!ports/,9b04e7?app/", where "!" refuses. Shortens what does not fit."""
    ordered = sorted(validators, key=lambda each: each.on_failure != "refuse")
    for length in (64, 32, 16, 8, 4, 0):
        tag = ",".join(
            _digest(each.name, each.prefix)
            + ("!" if each.on_failure == "refuse" else "?")
            + quote(each.prefix[:length], errors="surrogateescape")
            for each in ordered
        )
        if len(tag) <= bytes_max:
            return tag
    return tag[: bytes_max + 1].rpartition(",")[0]


@lru_cache(256)
def _digest(name: str, prefix: str) -> str:
    return hashlib.sha256(ascii((name, prefix)).encode()).hexdigest()[:6]


def _is_widened(other: MissingValidator, own: Sequence[KvValidator]) -> bool:
    """Return whether one of `own` has its name and a wider prefix. False if it was shortened."""
    return any(
        other.prefix.startswith(each.prefix) and _digest(each.name, other.prefix) == other.digest
        for each in own
    )


class MissingValidators:
    """The validators that other servers announce. A failed server counts until it is removed."""

    def __init__(
        self, consensus: ClusterConsensus, node_name: str, stored_name: Callable[[str], str]
    ) -> None:
        """`stored_name` returns the name that the catalog has for the id of a server."""
        self._consensus, self._stored_name = consensus, stored_name
        self.node_name = node_name
        #: The id and the validators of each server that has some, by its name.
        self.announced: dict[str, tuple[str, list[MissingValidator]]] = {}
        self._warned: list[MissingValidator] = []

    def member_changed(self, member: Member) -> None:
        self.announced.pop(member.name, None)
        tag = member.tags.get(VALIDATORS_TAG)
        server = server_of(member) if tag else None
        if tag and server and not member.status.is_gone and member.name != self.node_name:
            validators = [
                MissingValidator(
                    member.name, each[:6], unquote(each[7:], errors="surrogateescape"), "!" in each
                )
                for each in tag.split(",")
            ]
            self.announced[member.name] = server.id, validators

    def refusing(self, own: Sequence[KvValidator]) -> list[MissingValidator]:
        """Return those that `own` does not cover, and allow no write without them."""
        digests = {_digest(each.name, each.prefix) for each in own}
        missing = [
            each
            for name, (server_id, validators) in self.announced.items()
            for each in validators
            if each.digest not in digests
            and not _is_widened(each, own)
            and self._is_peer(name, server_id)
        ]
        self._warn(missing)
        return [each for each in missing if each.refuses]

    def _is_peer(self, name: str, server_id: str) -> bool:
        """Any member can claim to be a server, and must not prevent writes with that."""
        servers = self._consensus.configuration.servers
        is_configured = any(each.id == server_id for each in servers)
        return is_configured and self._stored_name(server_id) == name

    def _warn(self, missing: list[MissingValidator]) -> None:
        for each in missing:
            if each not in self._warned:
                logger.warning(
                    "another server has a validator that this leader lacks; install its plugin "
                    "here: server=%s prefix=%r writes=%s",
                    each.server,
                    each.prefix,
                    "refused" if each.refuses else "accepted",
                )
        self._warned = missing
