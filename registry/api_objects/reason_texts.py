"""The words in which the stored reasons of releases are shown.

A reason is stored as text, and keeps its bytes so that servers of several versions store the same
state. To change its words, add a row here.
"""

import re
from typing import Final

#: A pattern of a stored text -> the words that users see.
_WORDS: Final = {
    # Why a release has no rollout
    "^there is no earlier release to go back to$": "a first release needs no rollout",
    "^it was asked for without a rollout$": (
        "-now skips the rollout, so no health check can roll it back"
    ),
    r"^it returns to release (\d+)$": r"it is a rollback to the configuration of release \1",
    "^no result changes$": "it changes no value, so it needs no rollout",
    "^no instance has a profile that changes$": (
        "it changes only profiles that no instance uses, so it needs no rollout"
    ),
    "^no instance is known; nothing will roll this back": (
        "no instance is registered, so no health check can roll it back"
    ),
    "^no serving instance follows changes; ": (
        "no healthy instance is known to reload its configuration; "
    ),
    # What a rollout has observed
    "; a program may use a value only at its next start": (
        "; a program may need a restart to use the new values"
    ),
    "^after all had got it, ": "after all instances had got it, ",
    ", the instances that had it left, and no new one passed$": (
        ", instances left after getting the release, and no new instance became healthy with it"
    ),
    ", the instances did not serve for a whole bake in time$": (
        ", the instances did not stay healthy for the whole `bake` time"
    ),
    "(instances?) did not serve with it at the end": r"\1 did not end up healthy with it",
    # Why a rollout cannot test some instances
    "^not serving, so not counted$": "the rollout ignores an instance that is already down",
    "^not reporting a release, so only watched once all readers get it$": (
        "an instance cannot be a canary, and gets the release last, unless it sends its instance "
        "id when it reads its configuration"
    ),
    "^the configuration is read only at startup, so the release cannot be tested$": (
        "an instance that reads its configuration only at startup cannot be a canary; "
        "`registry appconfig exec` would restart it for each release"
    ),
    "^no agent confirms that the checks have run again$": (
        "without an agent, a passing check may be older than the release"
    ),
    "names no instance whose result changes$": "names no instance whose values change",
    # Why files wait, in the words of version 0.10
    r"(values of release \d+, which was) taken back": r"\1 rolled back",
    r"an instance that (release \d+) has harmed is": r"an instance that failed with \1 is",
}
_PATTERNS: Final = [(re.compile(stored), shown) for stored, shown in _WORDS.items()]


def reworded(reason: str) -> str:
    """Return a stored reason as users see it. Other text, such as a user's own, is unchanged."""
    for stored, shown in _PATTERNS if reason else ():
        reason = stored.sub(shown, reason)
    return reason
