"""Calls on a server without access control.

Tokens are ignored, unless other servers of the cluster check them (`mixed_cluster`).
"""

from collections.abc import Awaitable

import msgspec

from registry.calls.base import Call, CallHandlers
from registry.calls.dumps import StaleDumpCall
from registry.errors import PermissionDenied
from registry.server.acl.mixed_cluster import MIXED_MODES, AclModeCheck


class UncheckedCalls(msgspec.Struct, frozen=True):
    """The `registry.server.routing.LocalCalls` of a server without access control."""

    others: AclModeCheck
    handlers: CallHandlers

    def answer[T](self, call: Call[T], token: str) -> Awaitable[T]:
        if not call.ignores_token:
            self.others.validate_open()
        if isinstance(call, StaleDumpCall) and not self.others.allow_stale_reads():
            raise PermissionDenied(MIXED_MODES)
        return self.handlers[type(call)](call)
