"""Records what a release stores, sends and offers, in `tests/upgrades/testdata`.

    PYTHONPATH=tests python -m tools.releases.release

Run it once for each version, after `registry.__version__` and the changelog have its number. Later
changes are compared with these records, which is how the tests know what needs a feature level.
"""

from __future__ import annotations

import re
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from registry import __version__
from support.upgrades import interface, shapes, stored
from tools.docs.manual import DOCS

RECORD = "run `PYTHONPATH=tests python -m tools.releases.release`"

#: The heading of the changelog's first section between two releases.
UNRELEASED = "Unreleased"


def changelog_headings() -> list[str]:
    """The versions in the changelog, newest first. The first may be `UNRELEASED`."""
    return re.findall(r"^## (\S+)", (DOCS / "changelog.md").read_text(), re.MULTILINE)


def release_error(
    version: str,
    headings: list[str],
    level: int,
    recorded_levels: dict[str, int],
    shapes_level: int,
) -> str | None:
    """Why the records do not describe the last release, and what to do; or None.

    `level` is what the sources announce. `recorded_levels` has that of each recorded version.
    """
    if version not in recorded_levels:
        return f"version {version} is not recorded: {RECORD}"
    released = recorded_levels[version]
    if shapes_level != released:
        return f"{version} announces level {released}, but its shapes are of level {shapes_level}"
    if version not in headings or headings[0] not in (version, UNRELEASED):
        return f"registry.__version__ is {version}, but the changelog has {', '.join(headings)}"
    if headings[0] == version and level != released:
        return (
            f"{version} was released with feature level {released}, and the sources announce "
            f'{level}: begin the changelog with a section "## {UNRELEASED}" that says what is new'
        )
    if level not in (released, released + 1):
        return f"the next release can have feature level {released} or {released + 1}, not {level}"
    return None


def main() -> None:
    path = stored.DIRECTORY / f"{__version__}.json"
    if path.exists():
        raise SystemExit(
            f"{__version__} is recorded already. What was added since then needs a feature level, "
            "and is recorded with the next version"
        )
    present = shapes.present()
    if shapes.RECORD.exists():
        last = shapes.Shapes.parse(shapes.RECORD.read_text())
        if found := shapes.differences(last, present):
            raise SystemExit("\n".join(map(": ".join, found.items())))
    with TemporaryDirectory() as root:
        data = stored.record(Path(root))
    shapes.RECORD.write_text(str(present))
    interface.RECORD.write_text(interface.record_text())
    path.write_bytes(msgspec.json.format(msgspec.json.encode(data), indent=1) + b"\n")
    print(f"Recorded {__version__} with feature level {data.level}, in {stored.DIRECTORY}")


if __name__ == "__main__":
    main()
