"""The flags by which Consul's clients mark the keys of a lock or a semaphore."""

from typing import Final

LOCK_FLAGS: Final = 3304740253564472344
SEMAPHORE_FLAGS: Final = 16210313421097356768
