"""Records what a release stores, sends and offers, in `tests/upgrades/testdata`.

    PYTHONPATH=tests python -m tools.releases.release

Run it once for each version, after `registry.__version__` and the changelog have its number. Later
changes are compared with these records, which is how the tests know what needs a feature level.
Development versions, such as 1.2.0.dev0, are not recorded.
"""

import re
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
from packaging.version import Version

from registry import __version__
from support.upgrades import interface, older_agents, shapes, stored
from tools.docs.manual import DOCS

RECORD = "run `PYTHONPATH=tests python -m tools.releases.release`"
NEXT_NUMBER = "give the sources the number of the next release, with .dev0 at its end"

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
    is_release = not Version(version).is_devrelease
    if is_release and version not in recorded_levels:
        return f"version {version} is not recorded: {RECORD}"
    last = max(recorded_levels, key=Version)
    released = recorded_levels[last]
    if shapes_level != released:
        return f"{last} announces level {released}, but its shapes are of level {shapes_level}"
    if Version(version) < Version(last):
        return f"registry.__version__ is {version}, which comes before {last}: {NEXT_NUMBER}"
    expected = [last] if is_release else [UNRELEASED, last]
    if headings[: len(expected)] != expected:
        return (
            f"registry.__version__ is {version}, but the changelog has {', '.join(headings)}: "
            f'it begins with "## {UNRELEASED}" exactly if the version ends in .dev0'
        )
    if is_release and level != released:
        return f"{version} was released with feature level {released}, not {level}: {NEXT_NUMBER}"
    if level not in (released, released + 1):
        return f"the next release can have feature level {released} or {released + 1}, not {level}"
    return None


def main() -> None:
    if Version(__version__).is_devrelease:
        raise SystemExit(f"{__version__} is a development version: set the release's number first")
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
    interface.RECORD.write_text(interface.record_text(interface.present()))
    older_agents.RECORD.write_text(interface.record_text(older_agents.present()))
    path.write_bytes(msgspec.json.format(msgspec.json.encode(data), indent=1) + b"\n")
    print(f"Recorded {__version__} with feature level {data.level}, in {stored.DIRECTORY}")


if __name__ == "__main__":
    main()
