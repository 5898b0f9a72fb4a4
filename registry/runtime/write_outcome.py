"""Tracks whether a request has written something, so that its error does not deny that."""

from contextvars import ContextVar

from registry.errors import OutcomeUnknown, Overloaded

#: Whether the current request has already executed a command, and so may have had an effect.
has_written: ContextVar[bool] = ContextVar("has_written", default=False)


def error_for_caller[E: Exception](error: E) -> E | OutcomeUnknown:
    """Turn `Overloaded` into `OutcomeUnknown` if the request has already written something.

    `Overloaded` would promise the client that nothing has changed.
    """
    if isinstance(error, Overloaded) and has_written.get():
        return OutcomeUnknown("outcome unknown: overloaded after a part of the request was run")
    return error
