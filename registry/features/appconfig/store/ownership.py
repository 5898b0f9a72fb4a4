"""Which applications belong to a repository, before and after a release.

A repository claims application names (`web`) or prefixes (`web-*`). An application with a
`ServedRelease` row belongs to the repository in that row. Any other application belongs to the
repository with the most specific claim. Only the claims that a release adds are checked for
conflicts, so a repository can still release after another has taken over one of its applications.
"""

from collections.abc import Collection
from typing import Final

import msgspec

from registry.appconfig.files.profile_selection import MANIFEST, is_name
from registry.appconfig.files.tree import Tree
from registry.features.appconfig.tables.reports import has_reports, reported_applications
from registry.features.appconfig.tables.repositories import CLAIMS, Repository, best_claim, head_of
from registry.features.appconfig.tables.served_releases import SERVED_RELEASES, ServedRelease
from registry.state.catalog.records import instances_of
from registry.storage.store import Reader
from registry.values.text.quote import first_few

#: An application that uses only shared files gets its own revision if an instance has sent a
#: report about it. At most this many do, so that reports cannot make a release too large. The
#: others are served from the repository's last full release.
WITHOUT_FILE_MAX: Final = 100
_NAMED_MAX: Final = 5


class Ownership(msgspec.Struct, frozen=True):
    """Which repository holds each claim, before and after a release of one repository."""

    repository: str
    before: dict[str, str]  # claim -> the repository that holds it
    after: dict[str, str]
    rows: dict[str, ServedRelease]  # the `ServedRelease` rows of all repositories, by application
    # The claims and applications that the release takes from other repositories.
    taken: frozenset[str]

    @classmethod
    def of(
        cls, old: Repository, claims: Collection[str], asserted: Collection[str], reader: Reader
    ) -> Ownership:
        """Compute the ownership after a release with these `claims`.

        Only the claims in `asserted` are taken away from other repositories.
        """
        name = old.name
        asserted = set(asserted)
        before = {each.claim: each.repository for each in CLAIMS.scan(reader)}
        others = {claim: holder for claim, holder in before.items() if holder != name}
        after = dict.fromkeys(claims, name) | others | dict.fromkeys(asserted, name)
        rows = {each.app: each for each in SERVED_RELEASES.scan(reader)}
        foreign = {app for app, row in rows.items() if row.repository not in ("", name)}
        for other in sorted(set(others.values())) if asserted else ():
            named = (app for app in named_in(head_of(reader, other)) if app not in rows)
            foreign.update(app for app in named if _claimant(before, app) == other)
        taken = {app for app in foreign if best_claim(after, app) in asserted}
        return cls(name, before, after, rows, frozenset(taken | (asserted & others.keys())))

    @property
    def owned(self) -> list[str]:
        """Return the claims that the repository owns after the release."""
        return sorted(claim for claim, holder in self.after.items() if holder == self.repository)

    @property
    def changes(self) -> dict[str, tuple[str, str]]:
        """The old and the new holder of each claim that moves."""
        claims = sorted({claim for claim, _ in self.before.items() ^ self.after.items()})
        return {each: (self.before.get(each, ""), self.after.get(each, "")) for each in claims}

    def owns(self, app: str) -> bool:
        """Whether the repository owns the application.

        A repository keeps an application that it no longer claims, until a release prunes it.
        """
        if (row := self.rows.get(app)) and row.repository:
            return row.repository == self.repository or app in self.taken
        return self.repository == (_claimant(self.after, app) or _claimant(self.before, app))

    def conflict_text(self) -> str:
        first = min(self.taken)
        row = self.rows.get(first)
        other = row.repository if row else self.before.get(first) or _claimant(self.before, first)
        return (
            f"the repository {other} already has {first_few(sorted(self.taken), _NAMED_MAX)}. "
            f"List your own applications under `applications:` in {MANIFEST}, or use "
            f"-repository={other} if this is that repository, or move them here with -take-over"
        )

    def known_names(self, old: Tree, new: Tree, reader: Reader) -> list[str]:
        """Return the repository's applications that are *known* (DESIGN.md) after this release."""
        with_file = {*named_in(old), *named_in(new)}
        known = {app for app, row in self.rows.items() if row.is_known}.union(new.applications)
        known.update(app for app in with_file if has_instances(reader, app))
        known = set(filter(self.owns, known))
        reporting = (app for app in reported_applications(reader) if app not in known)
        found = [app for app in reporting if is_name(app) and self.owns(app)]
        room = max(0, WITHOUT_FILE_MAX - len(known - with_file))
        return sorted(known.union(found[:room]))


def named_in(tree: Tree) -> list[str]:
    """Return the claimed applications that the layout, the manifest or a file name mentions."""
    claims = set(tree.claims)
    names = (each for each in tree.positions if is_name(each) and best_claim(claims, each))
    return sorted({*tree.applications, *names})


def _claimant(holders: dict[str, str], app: str) -> str:
    return holders.get(best_claim(holders, app), "")


def has_instances(reader: Reader, app: str) -> bool:
    """Whether a service has the application's name, or an instance reports the application."""
    return next(instances_of(reader, app), None) is not None or has_reports(reader, app)
