"""Fetches the findings of the self-checks for a request, on any agent."""

import time
from contextlib import suppress

from msgspec.structs import replace

from registry.acl.permissions import NO_PERMISSIONS
from registry.agent.caller import Caller
from registry.calls.self_checks import AllFindingsCall, Findings
from registry.errors import NoPath, PermissionDenied, RegistryError, Unavailable
from registry.values.encryption.certificate_expiry import expiry_findings
from registry.values.findings import LOG_ENGINE, SERVERS, Finding


async def read_findings(caller: Caller) -> list[Finding]:
    """Return the findings that the caller's token may see. Raises `TokenNotFound`, `NoPath`."""
    permissions = NO_PERMISSIONS
    if caller.is_home:
        with suppress(Unavailable):
            permissions = await replace(caller, accepts_stale=True).permissions()
    try:
        found = await _ask_a_server(caller)
    except NoPath, PermissionDenied:
        raise
    except RegistryError as error:
        # An expired certificate may be why no server answers. Gossip still works then, and has the
        # expiry dates.
        expiries = Findings(expiry_findings(caller.agent.membership.members(), time.time()))
        unknown = Finding(
            check=SERVERS,
            severity="unknown",
            text=f"The servers could not be checked: {error}.",
            remedy="Ask a running server of this version.",
        )
        found = [*expiries.visible_to(permissions), unknown]
    if caller.is_home and caller.agent.acl.tokens.is_recovery(caller.token):
        # Servers do not know the recovery token, so add this server's log engine problem locally.
        # While the engine is unreachable, no other token can be verified.
        found = await log_engine(caller) + found
    return found


async def log_engine(caller: Caller) -> list[Finding]:
    log = caller.agent.own_server.log_status()
    name = caller.agent.node_name
    if not (log and log.is_on_engine and log.problem):
        return []
    what = "waits for its log in" if log.waiting else "cannot use the log engine"
    text = f"The server {name} {what} {log.engine}: {log.problem.rstrip('.')}."
    remedy = "See `registry docs engines`."
    return [Finding(check=LOG_ENGINE, severity="warning", text=text, remedy=remedy)]


async def _ask_a_server(caller: Caller) -> list[Finding]:
    with suppress(PermissionDenied):
        return (await caller.ask(AllFindingsCall(is_fresh=True))).found
    return (await caller.ask(AllFindingsCall())).found
