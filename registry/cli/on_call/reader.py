"""Reads from an agent, with or without a leader, and notes what is stale or missing."""

import sys
from collections.abc import Mapping
from typing import Any

import msgspec

from registry.cli.command import CommandError, Invocation
from registry.cli.on_call.screen import plain, span
from registry.cli.output import print_json, warn
from registry.client import ApiError, Client, Response
from registry.errors import UnknownMethod

#: Exit statuses besides 0, and 1 for an error.
OUTAGE, DEGRADED = 2, 3

#: The request timeout, in case the agent hangs. It is longer than an agent's own wait for a leader
#: or a server.
TIMEOUT_S = 60


class Reader:
    """Reads from the leader while there is one, and stale data otherwise.

    Its methods raise `ApiError` and `AgentUnreachable`.
    """

    def __init__(
        self, call: Invocation, datacenter: str = "", *, needs_server: bool = True
    ) -> None:
        """Find the leader of `datacenter`, by default the one named by the -datacenter flag.

        With `needs_server`, raises `CommandError` if no server answers.
        """
        call.warns_of_filter = False
        self._client = call.client
        if datacenter:
            self._client = Client(call.client.settings._replace(datacenter=datacenter))
        #: The datacenter that was named, or "" for the agent's own.
        self.datacenter = self._client.settings.datacenter
        #: The leader's address, or "".
        self.leader = ""
        #: Why no server has answered, or "".
        self.failure = ""
        #: Whether the agent has tried the servers in vain. A rate limit is no such failure.
        self.is_cut_off = False
        self.find_leader()
        if self.failure and needs_server:
            raise CommandError(f"No server answers: {self.failure}; see registry status")
        #: The age of the oldest answer that came without a leader; None if there was none.
        self.stale_s: float | None = None
        #: Why access control has hidden a part of an answer, or "".
        self.incomplete = ""
        #: Further warnings to print with the report.
        self.notes: list[str] = []
        #: Reason -> the parts of the report that could not be read for that reason.
        self.unchecked: dict[str, list[str]] = {}
        #: Whether a read has failed for another reason than a missing permission or an old version.
        self.has_failed = False

    def find_leader(self) -> None:
        """Ask for the leader's address. If no server answers, store the reason in `failure`."""
        try:
            self.leader = self._client.get("/v1/status/leader", timeout=TIMEOUT_S).json()
        except ApiError as error:  # a client agent without servers
            if not error.is_transient:
                raise
            self.leader, self.failure = "", error.text
            self.is_cut_off = error.is_leaderless

    def get(
        self,
        path: str,
        parameters: Mapping[str, Any] | None = None,
        *,
        timeout_s: float = TIMEOUT_S,
    ) -> Response:
        try:
            asked = {**(parameters or {}), "stale": not self.leader}
            answer = self._client.get(path, asked, timeout=timeout_s)
        except ApiError as error:
            if not self.leader or not error.is_leaderless:
                raise
            self.leader = ""
            return self.get(path, parameters, timeout_s=timeout_s)
        if (age_s := stale_s(answer)) is not None:
            self.stale_s = max(self.stale_s or 0, age_s)
        self.incomplete = self.incomplete or answer.incomplete
        return answer

    def plain_read_error(self, path: str) -> str:
        """Return the error that an application's read of `path` gets now, or "" if it is answered.

        Without a leader, `get` asks for stale data, which an application does not do by default.
        """
        try:
            if not self.leader:
                self._client.get(path, timeout=TIMEOUT_S)
        except ApiError as error:
            return f"{error.status} {error.text}"
        return ""

    def part(
        self,
        what: str,
        path: str,
        parameters: Mapping[str, Any] | None = None,
        *,
        needs_leader: bool = False,
    ) -> Any:
        """Read one part of the report. On failure, note why `what` is unchecked and return None."""
        try:
            if self.leader or not needs_leader:
                return self.get(path, parameters).json()
            reason = "there is no leader"
        except ApiError as error:
            if not (reason := refusal_text(error)):
                reason = f"the read failed: {error.text or error.status}"
                self.has_failed = True
        self.unchecked.setdefault(reason, []).append(what)
        return None

    def optional(self, path: str, parameters: Mapping[str, Any] | None = None) -> Any:
        """Return the JSON response, or None after an API error.

        Unlike `part`, it adds no warning.
        """
        try:
            return self.get(path, parameters).json()
        except ApiError:
            return None

    def limits(self) -> list[str]:
        """Return the report's caveats, such as stale, hidden or missing data."""
        stale = [] if self.stale_s is None else [stale_text(self.stale_s)]
        hidden = [f"{self.incomplete}."] if self.incomplete else []
        unchecked = [f"Not checked: {', '.join(it)} ({why})." for why, it in self.unchecked.items()]
        return [*stale, *hidden, *unchecked, *self.notes]

    def exit_status(self, found: int) -> int:
        """Return `found` as the exit status, but 1 instead of 0 if a read has failed."""
        return found or int(self.has_failed)

    def warn_of_limits(self) -> None:
        sys.stdout.flush()
        for text in self.limits():
            warn(f"Warning! {plain(text)}")

    def print_json(self, facts: Mapping[str, Any]) -> None:
        limits = {
            "Stale": self.stale_s is not None,
            "Incomplete": bool(self.incomplete),
            "NotChecked": {what: why for why, parts in self.unchecked.items() for what in parts},
            "Warnings": self.limits(),
        }
        print_json(msgspec.to_builtins({**facts, **limits}))


def refusal_text(error: ApiError) -> str:
    """Explain a missing permission, a disabled feature or an old server; "" for other errors."""
    if error.status == 403:
        return "the token lacks the permission"
    if error.status == 404:
        return "the feature is turned off"
    # The only conflict of a read is `ServerTooOld`.
    if error.status == 409 or error.api_code == UnknownMethod.CODE:
        return "a server is too old"
    return ""


def stale_s(answer: Response) -> float | None:
    """Return an answer's age if its server has no leader, and otherwise None."""
    if answer.headers.get("x-consul-knownleader") != "false":
        return None
    return int(answer.headers.get("x-consul-lastcontact", "0")) / 1000


def stale_text(age_s: float) -> str:
    return f"There is no leader. This is stale data from {span(age_s)} ago."
