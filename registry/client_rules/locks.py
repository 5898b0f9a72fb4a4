"""The key of a lock, and the times at which its holder renews its session or stops.

A holder that is cut off cannot learn that it has lost the lock, so it has a deadline. The servers
count the TTL of its session from a moment after it has sent a renewal. With the default TTL:

    last good renewal is sent      the holder must stop      the session may expire
    0 s                            11 s                      15 s

The session ends earlier if its node leaves or fails, or if an operator ends it. Then the lock delay
of one TTL keeps the next holder waiting until that deadline has passed.
"""

from typing import Final, NamedTuple

#: The flags by which Consul's clients mark the keys of a lock or a semaphore.
LOCK_FLAGS: Final = 3304740253564472344
SEMAPHORE_FLAGS: Final = 16210313421097356768

#: The last part of the key of a lock or a semaphore.
KEY_NAME: Final = ".lock"

DEFAULT_TTL_S: Final = 15
#: A holder renews often, so that most of the TTL is still left when the servers start an election.
RENEWALS_PER_TTL = 15


class LockTimes(NamedTuple):
    """The times of a lock whose session has the TTL `ttl_s`."""

    ttl_s: float

    @property
    def lock_delay_s(self) -> float:
        """How long nobody gets the lock after its session has ended without a release."""
        return self.ttl_s

    @property
    def safe_s(self) -> float:
        """How long a holder may work after it sent a renewal that succeeded.

        The rest of the TTL gives it time to stop.
        """
        return self.ttl_s * 11 / 15

    @property
    def holder_renewal_s(self) -> float:
        """The time between two renewals of a holder."""
        return self.ttl_s / RENEWALS_PER_TTL

    @property
    def waiter_renewal_s(self) -> float:
        """The longest time between two renewals of a contender that waits for the lock."""
        return self.ttl_s / 3

    @property
    def delay_retry_s(self) -> float:
        """The pause between two attempts during a lock delay, whose end wakes no blocking read."""
        return self.ttl_s / RENEWALS_PER_TTL
