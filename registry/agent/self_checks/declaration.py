"""Declares a built-in self-check. Features import this, so it must not import the server."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Literal, cast

from registry.agent.caller import Caller
from registry.hooks import SelfCheck
from registry.values.findings import Finding

#: A check as the agent calls it. The caller has the server's token.
RunCheck = Callable[[Caller], Awaitable[Iterable[Finding]]]


def agent_check(
    *, name: str, run: RunCheck, where: Literal["leader", "server"] = "server"
) -> SelfCheck:
    """Return a built-in self-check, which receives a `Caller` in place of a plugin's context."""
    return SelfCheck(name=name, run=cast("Any", run), where=where)
