"""An edit: the parts of a revision that one release sets.

Two releases can overlap in time, and either may fail. With its edit, the change of one release can
be repeated on a revision that has, or lacks, the change of the other.
"""

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from registry.appconfig.revisions.revision import Revision

#: The profile and the name of an override.
Target = tuple[str, str]


class Edit(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    number: int = 0  # of the release; 0 until that is stored
    has_files: bool = False
    plain: tuple[Target, ...] = ()  # the overrides that it sets or drops, except for secrets
    secrets: tuple[Target, ...] = ()

    @classmethod
    def between(cls, old: Revision, new: Revision) -> Edit:
        changed = set(old.overrides) ^ set(new.overrides)
        secrets = {each.target for each in changed if each.secret}
        return cls(
            has_files=old.content != new.content,
            plain=tuple(sorted({each.target for each in changed} - secrets)),
            secrets=tuple(sorted(secrets)),
        )

    @property
    def targets(self) -> set[Target]:
        return {*self.plain, *self.secrets}

    @property
    def is_empty(self) -> bool:
        return not (self.has_files or self.plain or self.secrets)

    @property
    def has_only_secrets(self) -> bool:
        return not (self.has_files or self.plain)

    def repeat(self, source: Revision, base: Revision) -> Revision:
        """Return `base`, with the parts that this edit sets taken from `source`."""
        targets = self.targets
        kept = (each for each in base.overrides if each.target not in targets)
        taken = (each for each in source.overrides if each.target in targets)
        return replace(source if self.has_files else base, overrides=(*kept, *taken))


def surviving(edits: Iterable[Edit], later: Edit) -> tuple[Edit, ...]:
    """Return the parts of these edits that a later edit does not set again."""
    targets = later.targets
    rests = (
        replace(
            each,
            has_files=each.has_files and not later.has_files,
            plain=tuple(it for it in each.plain if it not in targets),
            secrets=tuple(it for it in each.secrets if it not in targets),
        )
        for each in edits
    )
    return tuple(each for each in rests if not each.is_empty)
