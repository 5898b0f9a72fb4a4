"""Polls the agents of a cluster until all have completed a step of a key rotation."""

import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from registry.api_objects.keys import FingerprintsObject, PoolKeysObject, SecretsKeysObject
from registry.cli.command import PROGRAM, CommandError, duration_flag
from registry.cli.commands import keyring
from registry.cli.output import warn
from registry.cli.responses import decode
from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.values.text.goflags import switch

WAIT = duration_flag("wait", "How long each step waits for the agents; default 5m.", 300)
ONLY_DATACENTER = switch(
    "only-datacenter", "Confirm that all other datacenters are permanently gone."
)

#: Agent name -> why it has not completed a rotation step. Empty when all agents have.
Behind = dict[str, str]

FINGERPRINTS = "/v1/operator/keyring/fingerprints"
SECRETS_KEYS = "/v1/operator/secrets-keys"

ABSENT = "is not running"
SILENT = "does not answer"

ANSWER_S = 70.0  # the request timeout; longer than a query of both gossip pools takes
#: The bounds of the growing pause between polls. Polling is needed, because no blocking read
#: reports a new file on another host.
_PAUSE_S_MIN, _PAUSE_S_MAX = 0.1, 5.0
_QUIET_S = 3.0
_NAMED_MAX = 10


class Agents:
    """Sends requests to a cluster, failing over between the addresses in `entries`."""

    def __init__(self, entries: Iterable[Settings], wait_s: float) -> None:
        self._entries = deque(entries)
        self.wait_s = wait_s

    def ask(self, method: str, path: str, *, timeout: float = ANSWER_S, **more: Any) -> Any:
        """Return the JSON of a response. Call it within `until`, which handles the errors."""
        # A new client, because the rotation may have replaced the command's own certificate.
        response = Client(self._entries[0]).request(method, path, timeout=timeout, **more)
        if response.incomplete:
            raise CommandError(f"{response.incomplete}: use the management token")
        return response.json()

    def fingerprints(self) -> list[FingerprintsObject]:
        return decode(self.ask("GET", FINGERPRINTS), list[FingerprintsObject])

    def keyrings(self, parameters: Mapping[str, object] | None = None) -> list[PoolKeysObject]:
        return decode(self.ask("GET", keyring.PATH, parameters=parameters), list[PoolKeysObject])

    def secrets_keys(self) -> SecretsKeysObject:
        return decode(self.ask("GET", SECRETS_KEYS), SecretsKeysObject)

    def validate_alone(self, refusal: str, *, others_are_gone: bool) -> None:
        """Raise `CommandError` if the cluster is, or once was, joined to other datacenters.

        A former datacenter may only be down. `others_are_gone` confirms that it is gone for good.
        """
        if len(self.ask("GET", "/v1/catalog/datacenters")) > 1:
            raise CommandError(refusal)
        if not others_are_gone and any(it.was_federated for it in self.fingerprints()):
            raise CommandError(f"{refusal}. If the others are gone for good, add -only-datacenter")

    def until(self, goal: str, check: Callable[[], Behind]) -> None:
        """Repeat `check` until all agents have confirmed. Raises `CommandError` after `wait_s`."""
        began_s = time.monotonic()
        told = ""
        while reason := self._reason(check):
            waited_s = time.monotonic() - began_s
            if waited_s >= self.wait_s:
                raise CommandError(
                    f"Stopped before {goal}: {reason}. Run the same command to resume"
                )
            if waited_s > _QUIET_S and reason != told:
                warn(f"Waiting: {(told := reason)}.")
            self._entries.rotate(-1)  # try the next server: this server may be cut off
            time.sleep(min(max(waited_s / 4, _PAUSE_S_MIN), _PAUSE_S_MAX))
        print(f"Checked: {goal}.", flush=True)

    def _reason(self, check: Callable[[], Behind]) -> str:
        for _ in range(len(self._entries)):
            try:
                return _described(check())
            except ApiError as error:
                text = " ".join(error.text.split()) or str(error)
                if not error.is_transient:
                    raise CommandError(f"The cluster refuses the rotation: {text}") from error
                return text
            except AgentUnreachable as error:
                unreachable = str(error)
                self._entries.rotate(-1)
        return unreachable


def _described(behind: Behind) -> str:
    parts = [f"{name} {reason}" for name, reason in sorted(behind.items())[:_NAMED_MAX]]
    if len(behind) > _NAMED_MAX:
        parts.append(f"and {len(behind) - _NAMED_MAX} more")
    gone = f" (if a host is gone for good, run `{PROGRAM} init -remove` for it, or `force-leave`)"
    return "; ".join(parts) + (gone if ABSENT in behind.values() else "")
