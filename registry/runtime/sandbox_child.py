"""The child process of `registry.runtime.sandbox`, and the messages that it exchanges.

The child reads jobs from its standard input and runs one at a time. Each job is preceded by a
message with its memory limit. The module imports little, so that it starts fast.
"""

import gc
import os
import resource
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import IO, Any, Final, Literal, get_type_hints

import msgspec
from msgspec import msgpack

from registry.errors import InvalidInput, OverLimit

RESULT_BYTES_MAX: Final = 64 << 20

_ERROR_CHARACTERS_MAX: Final = 16_384
#: Jobs build large trees without cycles, and frequent collections took a quarter of their time.
_YOUNG_OBJECTS_MAX: Final = 100_000
_PR_SET_PDEATHSIG: Final = 1


class Job(msgspec.Struct, frozen=True, array_like=True):
    module: str
    function: str
    arguments: list[msgspec.Raw]
    cpu_s_max: float


class Reply(msgspec.Struct, array_like=True):
    kind: Literal["result", "invalid", "over-limit", "bug"]
    error: str = ""
    result: bytes = b""
    cpu_s: float = 0.0
    is_last: bool = False  # the child must be replaced


def send(pipe: IO[bytes], message: bytes) -> None:
    pipe.writelines((len(message).to_bytes(4), message))
    pipe.flush()


def receive(pipe: IO[bytes]) -> bytes:
    """Return the next message. Raises `EOFError` if the other process has ended."""
    size = int.from_bytes(pipe.read(4))
    if not size or len(message := pipe.read(size)) < size:
        raise EOFError
    return message


def over_limit(what: str) -> Reply:
    text = f"the input needs too much {what}: make it smaller or simpler"
    return Reply("over-limit", text, is_last=True)


@cache
def decoders(function: Callable[..., object]) -> dict[str, msgpack.Decoder[Any]]:
    """Return a decoder for each parameter of a function, in order, and one for "return"."""
    return {name: msgpack.Decoder(hint) for name, hint in get_type_hints(function).items()}


def execute(job: Job) -> Reply:
    """Run a job in this process, without limits."""
    try:
        function = getattr(import_module(job.module), job.function)
        typed = zip(decoders(function).values(), job.arguments, strict=False)
        result = msgpack.encode(function(*(decoder.decode(raw) for decoder, raw in typed)))
    except InvalidInput as error:
        text = str(error)[:_ERROR_CHARACTERS_MAX].encode(errors="replace").decode()
        return Reply("over-limit" if isinstance(error, OverLimit) else "invalid", text)
    except RecursionError:
        return over_limit("nesting")
    except MemoryError, SystemError:  # C code that runs out of memory may raise SystemError
        raise
    except Exception as error:
        return Reply("bug", _without_text(error))
    if len(result) > RESULT_BYTES_MAX:
        return over_limit(f"space for its result (over {RESULT_BYTES_MAX >> 20} MiB)")
    return Reply("result", result=result)


def _without_text(error: Exception) -> str:
    """Describe an error by type and location only, because its message may quote a secret."""
    from traceback import walk_tb

    frames = list(walk_tb(error.__traceback__))[-4:]
    places = (f"{frame.f_globals.get('__name__')}:{line}" for frame, line in frames)
    return f"{type(error).__name__} at {' > '.join(places)}"


def _execute_with_limit(job: Job, memory_bytes: int) -> Reply:
    began_s = time.process_time()
    # SIGPROF has no handler, so the kernel ends the process, also within a call of C code.
    signal.setitimer(signal.ITIMER_PROF, job.cpu_s_max)
    reply = execute(job)
    signal.setitimer(signal.ITIMER_PROF, 0)
    reply.cpu_s = time.process_time() - began_s
    # A child that has grown is replaced, so that the next job finds enough free memory.
    with suppress(OSError), open("/proc/self/statm", "rb") as sizes:
        reply.is_last |= int(sizes.read().split()[0]) * resource.getpagesize() > memory_bytes // 2
    return reply


def _limit_memory(memory_bytes: int) -> None:
    _, hard_limit = resource.getrlimit(resource.RLIMIT_AS)
    with suppress(ValueError):  # the hard limit is lower
        resource.setrlimit(resource.RLIMIT_AS, (memory_bytes, hard_limit))


def _restrict_process() -> None:
    signal.signal(signal.SIGPROF, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with suppress(OSError), open("/proc/self/oom_score_adj", "w") as score:
        score.write("1000")  # the OOM killer should pick this process, not the agent
    with suppress(ImportError, AttributeError):  # without prctl, an orphan exits after its job
        import ctypes

        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def main() -> None:
    _restrict_process()
    gc.set_threshold(_YOUNG_OBJECTS_MAX)
    with open(0, "rb") as jobs, open(os.dup(1), "wb") as replies:
        os.dup2(2, 1)  # a library that prints must not corrupt the replies
        try:
            while True:
                memory_bytes = int.from_bytes(receive(jobs))
                _limit_memory(memory_bytes)
                job = msgpack.decode(receive(jobs), type=Job)
                send(replies, msgpack.encode(_execute_with_limit(job, memory_bytes)))
        finally:
            # The parent has ended, or memory or stack ran out. Exit at once, without a reply.
            signal.raise_signal(signal.SIGKILL)
