"""Delays the reads of a `-dev` agent until it has read its `release_dir` for the first time.

A script may start the agent and a program together, and the program would otherwise get a 404.
"""

from typing import Final

from registry.agent.caller import Caller
from registry.calls.base import Call
from registry.state.acl.declarations import any_token

#: The name of the directory's repository, and of its quota in the sandbox.
REPOSITORY: Final = "release-dir"

#: Reads wait no longer than this, since a server that does not lead never reads its directory.
WAIT_S_MAX: Final = 30.0


class AwaitDirectoryCall(Call[None], frozen=True, array_like=True):
    """Returns once the server has released its directory or found its errors, or after a time."""

    method = "config-await-directory"
    level = 8
    takes_s = WAIT_S_MAX
    authorize = any_token


class DirectoryStart:
    """Remembers for one agent that the wait is over."""

    _is_over = False

    async def wait(self, caller: Caller) -> None:
        if caller.is_home and not self._is_over:
            await caller.ask(AwaitDirectoryCall())
            self._is_over = True
