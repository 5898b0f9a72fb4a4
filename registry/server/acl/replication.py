"""Copies policies, roles and global tokens from the primary datacenter. The leader does this.

A round waits with a blocking read until the primary has changed. It then compares the hashes of all
records on both sides, and fetches those that differ. It depends on no earlier round, so a new
leader or a restored snapshot on either side needs no special case. Replication stops only if the
primary's identity changes (`primary_identity`).

A policy may deny something, so a token must never be without a policy that it has in the primary.
Therefore a round stores policies before roles before tokens, and deletes policies and roles last.
Deleted tokens go first.
"""

import asyncio
import logging
import time
from collections.abc import Iterator
from functools import partial
from itertools import batched
from typing import Final

from msgspec.structs import replace

from registry.errors import PrimaryChanged, RegistryError, Rejected, TooLarge
from registry.runtime.background import Throttle, in_background
from registry.runtime.backoff import Backoff
from registry.runtime.wall_clock import now_ms
from registry.server.acl.primary_identity import PrimaryIdentity
from registry.state.acl.replicas import (
    AclVersion,
    DropReplicas,
    GetReplicas,
    ListAclVersions,
    ReplicaKind,
    Replicas,
    StoreReplicas,
)
from registry.state.acl.tables import content_hash
from registry.state.base import Command, ReadOptions, ReadQuery, Refused, WriteCommand
from registry.values.acl import AclReplicationStatus

logger = logging.getLogger("registry.server.acl")

#: The content hashes of ACL records, by kind (policy, role or token) and id.
_Hashes = dict[ReplicaKind, dict[str, bytes]]

WAIT_MS: Final = 60_000
#: The pause after a round of replication is as long as the round's work took, within these limits.
PAUSE_S_MIN: Final = 0.1
PAUSE_S_MAX: Final = 10.0
AFTER_FAILURE: Final = Backoff(0.2, PAUSE_S_MAX)

#: Records per command, by kind. If a batch is too large, each record gets its own command.
_BATCH_SIZES: Final[dict[ReplicaKind, int]] = {"policy": 4, "role": 32, "token": 64}


class AclReplication:
    """Copies ACL records from the primary datacenter to this one. `status` shows the progress."""

    def __init__(
        self,
        primary: str,
        read_primary: ReadQuery,
        read_here: ReadQuery,
        propose: WriteCommand,
        identity: PrimaryIdentity,
        *,
        with_tokens: bool,
    ) -> None:
        self._identity = identity
        self._read_primary = read_primary
        self._read_here = read_here
        self._propose = propose
        self._versions = ListAclVersions(with_tokens=with_tokens)
        self.status = AclReplicationStatus(
            enabled=True,
            source_datacenter=primary,
            replication_type="tokens" if with_tokens else "policies",
        )

    async def run(self) -> None:
        """Replicate until cancelled."""
        index = retries = 0
        self.status = replace(self.status, running=True)
        while True:
            try:
                # Check the identity first: a rebuilt primary would only report an unknown
                # replication token.
                if not index:
                    await self._identity.establish()
                options = ReadOptions(min_index=index, wait_ms=WAIT_MS if index else 0)
                there = await self._read_primary(self._versions, options)
                is_current = there.index >= await self._identity.establish()
                began = time.monotonic()
                if is_current and (there.index == index or await self.copy(there.value)):
                    index = there.index
                    self._succeeded(index)
                pause_s = min(max(PAUSE_S_MIN, time.monotonic() - began), PAUSE_S_MAX)
                retries = 0
            except RegistryError as error:
                # Errors of the primary arrive here too. They must not end this server's tasks.
                self._failed(error)
                index, pause_s, retries = 0, AFTER_FAILURE.pause_s(retries), retries + 1
            await asyncio.sleep(pause_s)

    async def copy(self, versions: list[AclVersion]) -> bool:
        """Make our ACL records match `versions`, the primary's listing of ids and hashes.

        Returns False if a role or token has changed since the listing. It may link a record that
        the listing lacks, so the next round must copy it.
        """
        here = await self._read_here(self._versions, ReadOptions())
        changed, deleted = await in_background(partial(_differences, here.value, versions))
        await self._drop("token", deleted)
        for kind in _BATCH_SIZES:
            stored = [
                await self._store(kind, ids, changed[kind]) for ids in _batches(kind, changed)
            ]
            if not all(stored):
                return False
        await self._drop("role", deleted)
        await self._drop("policy", deleted)
        return True

    async def _store(
        self, kind: ReplicaKind, ids: tuple[str, ...], hashes: dict[str, bytes]
    ) -> bool:
        try:
            return await self._store_together(kind, ids, hashes)
        except TooLarge:
            return all([await self._store_together(kind, (each,), hashes) for each in ids])

    async def _store_together(
        self, kind: ReplicaKind, ids: tuple[str, ...], hashes: dict[str, bytes]
    ) -> bool:
        answer = await self._read_primary(GetReplicas(kind=kind, ids=ids), ReadOptions())
        found = answer.value
        listed = {hashes[each] for each in ids}
        roles = tuple(each for each in found.roles if content_hash(each) in listed)
        tokens = tuple(each for each in found.tokens if content_hash(each) in listed)
        await self._write(StoreReplicas(replicas=Replicas(found.policies, roles, tokens)))
        skipped = await self._count_short_lived(ids, found) if kind == "token" else 0
        return len(found.policies) + len(roles) + len(tokens) + skipped == len(ids)

    async def _count_short_lived(self, ids: tuple[str, ...], found: Replicas) -> int:
        """Count the listed tokens that the primary has deleted before they were ever copied.

        They need no further round. If they did, a steady flow of logins and logouts would keep
        each round from reaching the deletion of roles and policies.
        """
        gone = tuple(set(ids).difference(each.accessor_id for each in found.tokens))
        if not gone:
            return 0
        here = await self._read_here(GetReplicas(kind="token", ids=gone), ReadOptions())
        return len(gone) - len(here.value.tokens)

    async def _drop(self, kind: ReplicaKind, deleted: _Hashes) -> None:
        for ids in _batches(kind, deleted):
            await self._write(DropReplicas(kind=kind, ids=ids))

    async def _write(self, command: Command) -> None:
        if isinstance(result := await self._propose(command), Refused):
            raise Rejected(result.reason)

    def _succeeded(self, index: int) -> None:
        if self.status.last_error_message or not self.status.last_success_ms:
            logger.info("ACL replication is up to date: index=%d", index)
        self.status = replace(
            self.status,
            replicated_index=index,
            replicated_role_index=index,
            replicated_token_index=index if self._versions.with_tokens else 0,
            last_success_ms=now_ms(),
            last_error_message="",
            running=True,
        )

    def _failed(self, error: RegistryError) -> None:
        reason = str(error)
        is_stopped = isinstance(error, PrimaryChanged)
        is_new = reason != self.status.last_error_message
        if is_new and is_stopped:
            logger.error("ACL replication is stopped, and deletes nothing: %s", reason)
        elif is_new:
            logger.warning(
                "ACL replication failed; it needs a path to the primary datacenter, and "
                "acl.tokens.replication with acl write: error=%s",
                reason,
            )
        self.status = replace(
            self.status,
            last_error_ms=now_ms(),
            last_error_message=reason,
            running=not is_stopped,
        )


def _differences(
    here: list[AclVersion], there: list[AclVersion], throttle: Throttle
) -> tuple[_Hashes, _Hashes]:
    """The records to fetch, and the records to delete."""
    changed: _Hashes = {kind: {} for kind in _BATCH_SIZES}
    only_here: _Hashes = {kind: {} for kind in _BATCH_SIZES}
    for version in throttle.through(here):
        only_here[version.kind][version.id] = version.hash
    for version in throttle.through(there):
        if only_here[version.kind].pop(version.id, None) != version.hash:
            changed[version.kind][version.id] = version.hash
    return changed, only_here


def _batches(kind: ReplicaKind, hashes: _Hashes) -> Iterator[tuple[str, ...]]:
    return batched(hashes[kind], _BATCH_SIZES[kind], strict=False)
