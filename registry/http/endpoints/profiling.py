"""`/debug/pprof/`: imitates Go's profiling endpoints for monitoring programs.

Everything is rejected unless `enable_debug` is set. Go's profiles do not exist for Python, so only
`cmdline` works. To profile a running agent, use py-spy.
"""

from __future__ import annotations

import sys

from registry.http.acl.common import DISABLED
from registry.http.api import ApiRequest, ApiResponse, Routes, text_response
from registry.http.operations import PLAIN_TEXT, Refusal, argument

routes = Routes()

UNKNOWN_PROFILE = Refusal(404, "Unknown profile")
PROFILE = argument("profile", "The name of the profile.")


@routes.get("/debug/pprof/", PROFILE, PLAIN_TEXT, DISABLED, UNKNOWN_PROFILE)
@routes.post("/debug/pprof/", PROFILE, PLAIN_TEXT, DISABLED, UNKNOWN_PROFILE)
async def profile(request: ApiRequest) -> ApiResponse:
    """Return a profile of the agent's process; only `cmdline` exists."""
    if not request.agent.config.enable_debug:
        raise DISABLED.error()
    if PROFILE.of(request) != "cmdline":
        raise UNKNOWN_PROFILE.error()
    return text_response("\0".join(sys.argv))
