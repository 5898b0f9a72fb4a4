"""Chooses the log engine for a server without data, preferring one that has its cluster's log.

A cluster may have migrated since its configuration was written, so servers that trusted the setting
`log_engine` would start empty while their data is in another engine.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence

from registry.errors import EngineUnavailable

logger = logging.getLogger("registry.server.bootstrap")

#: The pause before an engine that has failed is asked again.
RETRY_S = 1.0


async def find_first_engine(
    configured: str,
    other_engines: Callable[[], Sequence[str]],
    has_cluster: Callable[[str], Awaitable[bool]],
) -> str:
    """Return the log engine that holds the cluster's data, or else `configured`; "" is Raft.

    If an engine cannot be reached, this waits for it. `other_engines` returns the engines that have
    settings, apart from `configured`.
    """
    logged = ""
    while others := other_engines():
        failure = ""
        for engine in filter(None, (configured, *others)):
            try:
                if await has_cluster(engine):
                    logger.info("found this cluster's log: engine=%s", engine)
                    return engine
            except EngineUnavailable as error:
                failure = str(error)
        if not failure:
            break
        if failure != logged:
            logged = failure
            logger.warning(
                "this blank server starts no cluster until it has looked for one in its log "
                "engine; repair the engine, or remove the engine's settings: error=%s",
                failure,
            )
        await asyncio.sleep(RETRY_S)
    return configured
