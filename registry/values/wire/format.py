"""The version number of the format in which agents store and exchange data.

Data directories, stores, snapshots, logs in PostgreSQL or etcd, gossip tags and connections all
carry it. An agent refuses data and peers with another number. Releases keep the number, and give
each addition a feature level (`registry.values.fields.levels`), so that a cluster can be upgraded
while it runs.
"""

from typing import Final

FORMAT: Final = 5

_EARLIER: Final = (
    "belongs to an earlier build, which this version cannot continue. With that build, run "
    "`registry snapshot save -consul-version=1.22.0 FILE`, and `registry release export` for each "
    "application. Then start this version with empty data directories, restore the snapshot, and "
    'apply the exported files. The steps are in upgrade.md, under "From a build before 0.9.0"'
)


def format_error(found: int) -> str | None:
    """Return an error with advice if `found` is not this version's format, else None.

    The text continues a sentence whose subject the caller supplies, such as "the snapshot".
    """
    if found > FORMAT:
        return f"has format {found}, and this version has {FORMAT}: run the newer version"
    return _EARLIER if found < FORMAT else None
