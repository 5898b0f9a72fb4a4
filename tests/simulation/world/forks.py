"""Copies of the whole world, so that several runs can continue from one state."""

import os
import pickle
import sys
import traceback
from collections.abc import Callable
from typing import cast


def in_fork[T](function: Callable[[], T]) -> T:
    """Return the result of a call in a copy of this process. Raises `EOFError` if that fails."""
    reading, writing = os.pipe()
    sys.stdout.flush()
    if not (child := os.fork()):
        try:
            with open(writing, "wb") as pipe:
                pickle.dump(function(), pipe)
            sys.stdout.flush()
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading, "rb") as pipe:
        result = pipe.read()
    os.waitpid(child, 0)
    return cast("T", pickle.loads(result))
