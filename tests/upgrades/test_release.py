"""The records in `testdata` are those of the last release, at the level that it announces."""

import pytest

from registry import __version__
from registry.state.level import FEATURE_LEVEL
from support.upgrades.shapes import RECORD, Shapes
from support.upgrades.stored import DIRECTORY, recorded_in
from tools.releases.release import changelog_headings, main, release_error


def test_the_last_release_is_recorded_at_its_level() -> None:
    levels = {each.version: each.level for each in recorded_in(DIRECTORY).values()}
    shapes_level = Shapes.parse(RECORD.read_text()).level
    headings = changelog_headings()
    if error := release_error(__version__, headings, FEATURE_LEVEL, levels, shapes_level):
        pytest.fail(error, pytrace=False)


CASES = {
    "a release": ("0.9.0", "0.9.0", 1, 1, None),
    "work on the next": ("0.10.0.dev0", "Unreleased 0.9.0", 1, 1, None),
    "with a new level": ("0.10.0.dev0", "Unreleased 0.9.0", 2, 1, None),
    "work under the old number": ("0.9.0", "Unreleased 0.9.0", 1, 1, "ends in .dev0"),
    "work under a lower number": ("0.9.0.dev0", "Unreleased 0.9.0", 1, 1, "comes before 0.9.0"),
    "a release with another level": ("0.9.0", "0.9.0", 2, 1, "released with feature level 1"),
    "two levels at once": ("0.10.0.dev0", "Unreleased 0.9.0", 3, 1, "level 1 or 2, not 3"),
    "the recording is forgotten": ("1.0.0", "1.0.0", 2, 1, "1.0.0 is not recorded"),
    "the number is forgotten": ("1.0.0.dev0", "1.0.0 0.9.0", 2, 1, "__version__ is 1.0.0.dev0"),
    "the heading is forgotten": ("0.9.0", "Unreleased", 1, 1, "the changelog has Unreleased"),
    "shapes of another level": ("1.0.0.dev0", "Unreleased 0.9.0", 2, 2, "shapes are of level 2"),
}


@pytest.mark.parametrize(
    ("version", "headings", "level", "shapes_level", "expected"), CASES.values(), ids=CASES
)
def test_no_step_of_a_release_can_be_forgotten(
    version: str, headings: str, level: int, shapes_level: int, expected: str | None
) -> None:
    error = release_error(version, headings.split(), level, {"0.9.0": 1}, shapes_level)
    assert error is None if expected is None else expected in str(error)


@pytest.mark.parametrize(
    ("version", "refusal"),
    [("0.12.0", "is recorded already"), ("0.10.0.dev0", "is a development version")],
)
def test_only_a_new_release_is_recorded(
    monkeypatch: pytest.MonkeyPatch, version: str, refusal: str
) -> None:
    """Another recording would count a new field as one that all servers of that version know."""
    monkeypatch.setattr("tools.releases.release.__version__", version)
    with pytest.raises(SystemExit, match=refusal):
        main()
