"""Describes the profiles of a reader that select nothing. They are often mistyped."""

from collections.abc import Callable, Sequence
from functools import cached_property
from itertools import islice
from typing import Final

from registry.appconfig.files.profile_selection import MANIFEST
from registry.appconfig.revisions.profile_refusals import (
    entry_for,
    is_unlisted,
    typo_text,
    typos_in,
    used_profiles,
)
from registry.appconfig.revisions.revision import Revision
from registry.spelling import closest_name, did_you_mean

#: Servers compare names on the event loop. These bound the profiles in one warning, the searches
#: for a similar name, the names that a search compares, and the length of a name.
_NAMED_MAX: Final = 3
_SEARCHES_MAX: Final = 3
_CANDIDATES_MAX: Final = 100
_CHARACTERS_MAX: Final = 64


class UnusedProfiles:
    """Makes the warnings for one reader about one revision of an application.

    `may_see` tells whether the reader may know of a profile.
    """

    def __init__(self, app: str, revision: Revision, may_see: Callable[[str], bool]) -> None:
        self._may_see = may_see
        self._app = app
        self._revision = revision
        self._suggestions: dict[str, str] = {}

    def warning(self, profiles: Sequence[str]) -> str:
        """Return a sentence for each profile that selects nothing and that the reader may see."""
        unused = (name for name in profiles if name not in self._used and self._may_see(name))
        return " ".join(map(self._sentence, islice(unused, _NAMED_MAX)))

    def refusal(self, profiles: Sequence[str]) -> str:
        """Return why these profiles are not served, or "". It names no hidden profile."""
        for name, meant in typos_in(self._revision, profiles):
            return typo_text(self._app, name, meant if self._may_see(meant) else "")
        if not is_unlisted(self._revision, profiles):
            return ""
        return (
            f"{self._app} needs approval for its changes, and serves a combination with a guarded "
            f'profile only if it is listed: add "{entry_for(self._revision, profiles)}" to '
            f"`approval` in {MANIFEST}"
        )

    @cached_property
    def _used(self) -> set[str]:
        return used_profiles(self._revision)

    def _sentence(self, profile: str) -> str:
        name = profile[:_CHARACTERS_MAX]
        if name not in self._suggestions and len(self._suggestions) < _SEARCHES_MAX:
            known = islice(filter(self._may_see, self._revision.profiles), _CANDIDATES_MAX)
            self._suggestions[name] = closest_name(name, known)
        ending = did_you_mean(self._suggestions.get(name, "")) or "."
        return f'The profile "{name}" selects no file and no value{ending}'
