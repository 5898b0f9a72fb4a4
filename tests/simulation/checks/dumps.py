"""A dump of an engine is complete: its snapshot has all pieces, and the log continues from it."""

import asyncio

import msgspec

from registry.raft.shell.engine.snapshots.items import MANIFEST_KEY, Manifest
from simulation.checks.base import Check


class Dumps(Check):
    async def watch(self) -> None:
        while True:
            await asyncio.sleep(0.1)
            await self.verify()

    async def verify(self) -> None:
        engines = self.cluster.engines
        if engines.has_misled:
            return
        for (_, name), log in engines.primary.logs.items():
            if item := log.items.get(MANIFEST_KEY):
                manifest = msgspec.json.decode(item.value, type=Manifest)
                if not log.trimmed < manifest.position <= log.end:
                    self.cluster.fail("dump", f"{name} does not continue from its snapshot")
                if missing := sorted(set(manifest.keys) - log.items.keys()):
                    self.cluster.fail("dump", f"{name} lacks {missing}")
            elif log.trimmed:
                self.cluster.fail("dump", f"{name} was trimmed without a snapshot")
