"""The errors of the client. Invalid arguments and environment variables raise `ValueError`."""

from typing import override


class RegistryError(Exception):
    """The base of all errors of the client."""


class Unavailable(RegistryError):
    """The agent does not answer, or has no leader."""


class OutcomeUnknown(Unavailable):
    """A write was sent, and its answer was lost. It may have been applied."""


class NotApplied(Unavailable):
    """The request is known to have had no effect, so even a write can be repeated."""

    #: The `Retry-After` header of the agent's response, or 0.
    retry_after_s = 0.0


class Refused(RegistryError):
    """The agent refused the request, and would refuse it again. `status` is the HTTP status."""

    def __init__(self, text: str, status: int) -> None:
        super().__init__(text, status)
        self.text = text
        self.status = status

    @override
    def __str__(self) -> str:
        return self.text


class ConfigRejected(RegistryError):
    """The configuration does not fit the application's type, and no earlier one is on disk.

    The agent learns only `kind` and `setting`, because the text may quote a secret.
    """

    def __init__(self, text: str, kind: str = "invalid", setting: str = "") -> None:
        super().__init__(text)
        self.kind = kind
        self.setting = setting


class NoInstance(RegistryError):
    """The service has no healthy instance."""


class LockTimeout(RegistryError):
    """The lock did not become free in time."""


class LockLost(RegistryError):
    """The lock was lost before its block ended."""


class Closed(RuntimeError):
    """The client was used after it was closed."""

    @override
    def __str__(self) -> str:
        return "the client is closed: use it before `close()`, or inside its `with` block"


class Forked(Closed):
    """An async client was used in a child of the process that has opened it."""

    @override
    def __str__(self) -> str:
        return "this Registry was opened before a fork: open it in the child, or use SyncRegistry"


def crash_name(error: BaseException) -> str:
    """Return what a rejection calls this end of a program, or "" if it is no crash."""
    if isinstance(error, SystemExit):
        is_crash = bool(error.code) and not isinstance(error.__context__, KeyboardInterrupt)
        return "exited" if is_crash else ""
    return type(error).__name__ if isinstance(error, Exception) else ""
