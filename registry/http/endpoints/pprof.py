"""`/debug/pprof/`: imitates Go's profiling endpoints for monitoring programs.

Everything is rejected unless `enable_debug` is set or access control is on. Go's profiles do not
exist for Python, so only `cmdline` works. To profile a running agent, use py-spy.
"""

import re
import sys
from collections.abc import Iterator

from registry.http.api import ApiRequest, ApiResponse, Routes, text_response
from registry.http.operations import ACL_DISABLED, PLAIN_TEXT, ErrorResponse, Requires, argument
from registry.redaction import MASK

routes = Routes()

UNKNOWN_PROFILE = ErrorResponse(404, "Unknown profile")
PROFILE = argument("profile", "The name of the profile.")
_OPERATOR_READ = Requires("operator", "", "read", ErrorResponse(403))

#: The flags whose values are shown. Others can have a gossip key, tokens or a cloud's credentials.
_SHOWN_FLAGS = ("advertise", "bind", "client", "config-dir", "config-file", "data-dir", "node")
_FLAG = re.compile(r"(--?([a-z-]+))(=.*)?", re.DOTALL)


@routes.get("/debug/pprof/", PROFILE, PLAIN_TEXT, ACL_DISABLED, UNKNOWN_PROFILE, _OPERATOR_READ)
@routes.post(
    "/debug/pprof/",
    PROFILE,
    PLAIN_TEXT,
    ACL_DISABLED,
    UNKNOWN_PROFILE,
    _OPERATOR_READ,
    is_consuls=True,
)
async def profile(request: ApiRequest) -> ApiResponse:
    """Return a profile of the agent's process; only `cmdline` exists."""
    if not request.agent.config.enable_debug and not request.agent.config.acl.enabled:
        raise ACL_DISABLED.error()
    if PROFILE.of(request) != "cmdline":
        raise UNKNOWN_PROFILE.error()
    return text_response("\0".join([sys.argv[0], *_shown_arguments(sys.argv[1:])]))


def _shown_arguments(words: list[str]) -> Iterator[str]:
    """Yield the words of a command line, with values hidden except after `_SHOWN_FLAGS`."""
    shows_value = True  # the name of the command comes before any flag
    for word in words:
        if flag := _FLAG.fullmatch(word):
            shows_value = flag[2] in _SHOWN_FLAGS
            yield word if shows_value or not flag[3] else f"{flag[1]}={MASK}"
        else:
            yield word if shows_value else MASK
