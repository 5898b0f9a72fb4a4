"""Connects the administration of access control to a server."""

from functools import partial
from typing import NoReturn

from registry.calls.base import CallHandlers
from registry.errors import NotLeader, Rejected
from registry.features.acl.bootstrap import AclBootstrap, bootstrap_in_primary
from registry.features.acl.calls import (
    AclBootstrapCall,
    AclReplicationCall,
    LoginCall,
    OidcAuthUrlCall,
    OidcCallbackCall,
)
from registry.features.acl.expiry import delete_expired_tokens
from registry.features.acl.logins import Logins
from registry.features.acl.usage import UsageHandlers
from registry.server.extensions import ServerExtension, ServerParts
from registry.values.acl import AclReplicationStatus


def extension(server: ServerParts) -> ServerExtension:
    state = server.state
    acl = server.settings.acl
    secondary = server.secondary
    calls: CallHandlers = {
        AclReplicationCall: partial(_replication_status, server),
        **UsageHandlers(server.consensus, server.members, server.peers, server.observer).handlers(),
    }
    if acl is None:
        rejected = (LoginCall, OidcAuthUrlCall, OidcCallbackCall, AclBootstrapCall)
        return ServerExtension(calls={**calls, **dict.fromkeys(rejected, _reject)})
    logins = Logins(state, server.plugins, server.settings.facts.datacenter, secondary)
    bootstrap = (
        partial(bootstrap_in_primary, secondary.primary)
        if secondary
        else AclBootstrap(state, acl).bootstrap
    )
    return ServerExtension(
        calls={
            **calls,
            LoginCall: logins.login,
            OidcAuthUrlCall: logins.auth_url,
            OidcCallbackCall: logins.callback,
            AclBootstrapCall: bootstrap,
        },
        preparations=logins.preparations(),
        leader_tasks=[partial(delete_expired_tokens, state.machine, state.propose)],
    )


async def _replication_status(
    server: ServerParts, call: AclReplicationCall
) -> AclReplicationStatus:
    if not server.consensus.is_leader:
        raise NotLeader(server.consensus.leader_id)
    return server.secondary.replication.status if server.secondary else AclReplicationStatus()


async def _reject(call: object) -> NoReturn:
    raise Rejected("ACL support disabled")
