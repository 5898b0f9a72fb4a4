"""Decides whether a cached result may answer a read.

The agent has several caches: views, HTTP responses, DNS replies and `ResultCache`. All of them ask
`may_answer`, so that they apply the same rules to a result's age, consistency and permissions.
"""

import math
from typing import Final

import msgspec

from registry.enums import ReadMode
from registry.state.base import ReadOptions

#: For each consistency mode of a result, the modes of the reads that it may answer.
_MODES_MET: Final = {
    "stale": ("stale",),
    "default": ("stale", "default"),
    "consistent": ("stale", "default", "consistent"),
}


class RequiredFreshness(msgspec.Struct, frozen=True, gc=False):
    """The weakest consistency mode and the highest age that a read accepts."""

    mode: ReadMode = "stale"
    age_s_max: float = math.inf

    @classmethod
    def of(cls, options: ReadOptions, *, is_cached: bool = False) -> RequiredFreshness:
        """Return what a read requires. As in Consul, a cached default read is a stale read."""
        mode = "stale" if is_cached and options.mode == "default" else options.mode
        return cls(mode, math.inf if options.max_stale_ms is None else options.max_stale_ms / 1000)


ANY_AGE: Final = RequiredFreshness()
#: Accepts only results of age 0. In an outage, no result is that fresh.
CURRENT: Final = RequiredFreshness(age_s_max=0)


def may_answer(
    freshness: RequiredFreshness,
    mode: ReadMode,
    age_s: float,
    has_permissions: bool,
    trusted_s: float = math.inf,
) -> bool:
    """Whether a cached result is fresh and consistent enough for a read with this `freshness`.

    The caller must already have dropped results that it knows to be outdated. `mode` is the
    consistency that the result has now: "default" with the leader's lease, "consistent" after a
    quorum round, else "stale". `has_permissions` says that the token is valid and still has the
    permissions with which the result was read. In an outage, these are trusted up to the age
    `trusted_s`.
    """
    return (
        has_permissions
        and freshness.mode in _MODES_MET[mode]
        and age_s <= freshness.age_s_max
        and age_s <= trusted_s
    )
