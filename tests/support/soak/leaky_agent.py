"""Runs an agent with a planted leak, which the campaign must notice.

For each new token, the agent keeps 32 KiB in memory and on disk, and reads all that it has kept.
"""

import hashlib
import os
import sys
from pathlib import Path
from unittest.mock import patch

from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from support.soak import small_limits

#: For `Host.prefix`.
PREFIX = (*small_limits.PYTHON, "-m", __name__)

_caller_of = Caller.of
_kept: dict[str, list[bytes]] = {}


def _leaking(agent: AgentFacade, token: str, *, accepts_stale: bool = False) -> Caller:
    if token not in _kept:
        _kept[token] = [os.urandom(256) for _ in range(128)]
        with Path("data", "leak").open("ab") as file:
            file.writelines(_kept[token])
        for pieces in _kept.values():
            for piece in pieces:
                hashlib.sha3_256(piece).digest()
    return _caller_of(agent, token, accepts_stale=accepts_stale)


if __name__ == "__main__":
    with patch.object(Caller, "of", _leaking):
        sys.exit(small_limits.run_agent())
