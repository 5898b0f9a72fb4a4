"""Removes hosts from a running cluster, for `init -remove`."""

import time
from collections.abc import Collection, Sequence

from registry.cli.acl.changes import ANSWER_S
from registry.cli.command import PROGRAM, CommandError
from registry.cli.output import warn
from registry.client import Client

_PAUSE_S = 0.25
#: The values of `Status` in `/v1/agent/members`.
_ALIVE, _LEAVING = 1, 2


def wait_until_stopped(server: Client, names: Sequence[str], wait_s: float) -> None:
    """Raise `CommandError` if one of these agents still runs after `wait_s`.

    It waits, because the cluster needs some seconds to notice that a host is gone.
    """
    deadline = time.monotonic() + wait_s
    has_told = False
    while running := [name for name, runs in _members(server, names).items() if runs]:
        if time.monotonic() >= deadline:
            raise CommandError(
                f"{running[0]} is still running: run `{PROGRAM} leave` there, or add -force to end "
                "its token anyway"
            )
        if not has_told:
            warn(f"Waiting for the agent of {', '.join(running)} to stop.")
            has_told = True
        time.sleep(_PAUSE_S)


def forget_members(server: Client, names: Sequence[str]) -> None:
    """Take the stopped ones of these agents out of the member list, and so out of the catalog."""
    for name, runs in _members(server, names).items():
        if not runs:
            path = f"/v1/agent/force-leave/{name}"
            server.put(path, {"prune": True}, timeout=ANSWER_S)


def _members(server: Client, names: Collection[str]) -> dict[str, bool]:
    """Return whether the agent runs, for each of these names that is a member."""
    members = server.get("/v1/agent/members", timeout=ANSWER_S).json()
    return {it["Name"]: it["Status"] in (_ALIVE, _LEAVING) for it in members if it["Name"] in names}
