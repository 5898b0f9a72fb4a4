"""The recordings are unchanged, and each departure from them changes something."""

import hashlib
import re
from pathlib import Path

from conformance.departures import DEPARTURES, as_recorded, extended_objects, recorded_areas

HERE = Path(__file__).resolve().parent
SETS = ("cases", "cases-acl", "cli", "cli-acl")
RECORDINGS_SHA256 = "bac5e16dc4a6fefc7ed4a8feeb8265b02622df9c186c84704869b852de4fb285"


def test_recordings_are_unchanged() -> None:
    files = [path for name in SETS for path in sorted((HERE / name).glob("*.yaml"))]
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()
    assert digest == RECORDINGS_SHA256, "undo the edit, and add an entry to departures.yaml"


def test_each_departure_changes_recorded_steps() -> None:
    areas = [area for name in SETS for area in recorded_areas(HERE / name)]
    steps = {case["name"]: case["steps"] for area in areas for case in area["cases"]}
    expected = [step.get("expect", {}) for each in steps.values() for step in each]
    for departure in DEPARTURES:
        if adds := departure.get("adds"):
            assert extended_objects(areas, adds), departure["what"]
        elif appends := departure.get("appends"):
            match = re.fullmatch(appends, departure["example"])
            assert match, departure["what"]
            assert any(each.get("text") == match["to"] for each in expected), departure["what"]
        else:
            assert departure["cases"], departure["what"]
        for name, changed in departure.get("cases", {}).items():
            for number, changes in changed.items():
                recorded = steps[name][number - 1]
                assert recorded | changes != recorded, f"{name}, step {number}"


def test_only_a_well_formed_explanation_of_a_denial_is_ignored() -> None:
    token = b"token with AccessorID '11111111-2222-3333-4444-555555555555'"
    explained = b"(Permission denied: %s lacks permission 'key:read' on \"a\"); more" % token
    assert as_recorded(explained) == b"(Permission denied); more"
    for other in (b"Permission denied: oops", explained.replace(token, b"token root")):
        assert as_recorded(other) == other
