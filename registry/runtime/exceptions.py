"""Makes whatever a plugin's code raises safe to raise in the agent.

Some exceptions are signals to whoever receives them. `SystemExit` ends an event loop, a
`CancelledError` looks like the receiver's own cancellation, a future cannot hold `StopIteration`,
and `except Exception` misses a panic of a Rust library. So a plugin's code runs in another task or
thread, and the agent takes its result with `result_of`.
"""

import asyncio
import concurrent.futures
from collections.abc import Awaitable, Callable
from typing import Any

from registry.escapes import one_line
from registry.redaction import redact_urls

#: The subclasses of `Exception` that futures treat as signals.
_SIGNALS = StopIteration, concurrent.futures.CancelledError
_UNPRINTABLE = "(its message cannot be shown)"
#: The end of Python's errors for a signal handler in a plugin's thread. They lack a remedy.
_NO_SIGNALS = "only works in main thread of the main interpreter"


def result_of[T](future: asyncio.Future[T] | concurrent.futures.Future[T]) -> T:
    """Return the result of a finished future, or raise its error as an ordinary `Exception`."""
    try:
        # `result` alone would return None for an exception that is false, as one of length 0 is.
        if (raised := future.exception()) is not None:
            raise raised
        return future.result()
    except BaseException as error:
        message = message_of(error)
        is_ordinary = isinstance(error, Exception) and not isinstance(error, _SIGNALS)
        if is_ordinary and message != _UNPRINTABLE:
            raise
        raise with_message(error, message) from error.__cause__


async def in_own_task[T](function: Callable[[], Awaitable[T]], *, name: str | None = None) -> T:
    """Await `function()`, and raise its error like `result_of`.

    The function can neither fake nor swallow a cancellation of the calling task.
    """

    async def call() -> T:
        return await function()

    task = asyncio.get_running_loop().create_task(call(), name=name)
    await wait_or_cancel(task)
    return result_of(task)


async def wait_or_cancel(task: asyncio.Task[Any]) -> None:
    """Wait until the task has ended. If the caller is cancelled, cancel the task and still wait."""
    try:
        await asyncio.wait((task,))
    except asyncio.CancelledError:
        task.cancel()
        await asyncio.wait((task,))
        raise


def with_message(error: BaseException, message: str) -> Exception:
    """Return an ordinary exception with the class name and the traceback of `error`."""
    kind: type[Exception] = type(type(error).__name__, (Exception,), {"__module__": "builtins"})
    return kind(message).with_traceback(error.__traceback__)


def message_of(error: BaseException) -> str:
    """Return `str(error)`, which runs the code of the exception's class and so may fail."""
    try:
        return str(error)
    except BaseException:
        return _UNPRINTABLE


def exception_text(error: BaseException) -> str:
    """Return the class name and the message as one printable line, without passwords of URLs."""
    text = " ".join(f"{type(error).__name__}: {message_of(error)}".split())
    if text.endswith(_NO_SIGNALS):
        text += "; clean up in the hook registry_stop, and use the library's own timeouts"
    return one_line(redact_urls(text.removesuffix(":")))
