"""`/debug/pprof/`: imitates Go's profiling endpoints for monitoring programs.

Everything is rejected unless `enable_debug` is set or access control is on. Go's profiles do not
exist for Python, so only `cmdline` works. To profile a running agent, use py-spy.
"""

from __future__ import annotations

import re
import sys

from registry.http.api import ApiRequest, ApiResponse, Routes, text_response
from registry.http.operations import ACL_DISABLED, PLAIN_TEXT, ErrorResponse, Requires, argument

routes = Routes()

UNKNOWN_PROFILE = ErrorResponse(404, "Unknown profile")
PROFILE = argument("profile", "The name of the profile.")
_OPERATOR_READ = Requires("operator", "", "read", ErrorResponse(403))

#: The flags whose values can contain a gossip key or tokens.
_SECRET_FLAGS = re.compile("(\0--?(?:encrypt|hcl)[=\0])[^\0]*")


@routes.get("/debug/pprof/", PROFILE, PLAIN_TEXT, ACL_DISABLED, UNKNOWN_PROFILE, _OPERATOR_READ)
@routes.post("/debug/pprof/", PROFILE, PLAIN_TEXT, ACL_DISABLED, UNKNOWN_PROFILE, _OPERATOR_READ)
async def profile(request: ApiRequest) -> ApiResponse:
    """Return a profile of the agent's process; only `cmdline` exists."""
    if not request.agent.config.enable_debug and not request.agent.config.acl.enabled:
        raise ACL_DISABLED.error()
    if PROFILE.of(request) != "cmdline":
        raise UNKNOWN_PROFILE.error()
    return text_response(_SECRET_FLAGS.sub(r"\1hidden", "\0".join(sys.argv)))
