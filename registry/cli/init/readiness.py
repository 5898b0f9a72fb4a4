"""Waits until the running agents use the tokens that `init -create-tokens` has created.

An agent that started before its token existed has reported that to the leader, and `status` shows
the report until the agent has tried again. A secondary datacenter must first copy the tokens.
"""

import itertools
import time
from collections.abc import Collection, Sequence

from registry.api_objects.diagnostics import BlockedRecord
from registry.cli.responses import decode
from registry.client import AgentUnreachable, ApiError, Client
from registry.values.findings import Finding

_PAUSE_S = 0.25
_ANSWER_S = 30.0
_NAMED_MAX = 10


def wait_for_agents(
    servers: Sequence[Client], hosts: Collection[str], wait_s: float, *, is_secondary: bool
) -> str | None:
    """Return None once no agent of `hosts` lacks its token, or what is wrong after `wait_s`."""
    deadline = time.monotonic() + wait_s
    in_turn = itertools.cycle(servers)
    server = next(in_turn)
    while True:
        try:
            reason = _replication_error(server) if is_secondary else None
            reason = reason or _tokens_error(server, hosts)
        except (AgentUnreachable, ApiError) as error:
            reason = str(error)
            server = next(in_turn)
        if reason is None or time.monotonic() >= deadline:
            return reason
        time.sleep(_PAUSE_S)


def _replication_error(server: Client) -> str | None:
    found = decode(server.get("/v1/operator/findings", timeout=_ANSWER_S).json(), list[Finding])
    return next((each.text.rstrip(".") for each in found if each.check == "acl-replication"), None)


def _tokens_error(server: Client, hosts: Collection[str]) -> str | None:
    answer = server.get("/v1/internal/ui/blocked-records", timeout=_ANSWER_S)
    names = sorted(
        each.node
        for each in decode(answer.json(), list[BlockedRecord])
        if each.kind == "node" and each.cause == "unknown-token" and each.node in hosts
    )
    return f"an unknown token is still in use on {', '.join(names[:_NAMED_MAX])}" if names else None
