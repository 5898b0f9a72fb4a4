"""Reports the permissions that tokens use on this agent to a server, for `registry acl suggest`."""

import asyncio
import logging
from itertools import batched

from registry.agent.facade import AccessControl
from registry.agent.protocols import Backend
from registry.errors import RegistryError, Unavailable
from registry.features.acl.usage import REPORTED_MAX, ReportUsageCall

logger = logging.getLogger("registry.agent.acl")

#: The pause after sending reports, in which the next batch collects, and the pause after a failure.
PAUSE_S, RETRY_S = 0.1, 1.0


async def report_usage(acl: AccessControl) -> None:
    """Send usage reports until cancelled. Each report is sent with the token that it is about."""
    uses = acl.used_permissions
    assert uses is not None, "the configuration asks for the use of permissions"
    while True:
        for token, used in (await uses.take()).items():
            for part in batched(used, REPORTED_MAX, strict=False):
                await _send(uses.backend, ReportUsageCall(part), token)
        await asyncio.sleep(PAUSE_S)


async def _send(backend: Backend, report: ReportUsageCall, token: str) -> None:
    while True:
        try:
            return await backend.ask(report, token)
        except Unavailable:
            await asyncio.sleep(RETRY_S)
        except RegistryError as error:  # for example, the token was deleted meanwhile
            logger.debug("the use of permissions was not reported: error=%s", error)
            return None
