"""Read recordings, and apply the departures of `departures.yaml` to them."""

import re
from pathlib import Path
from typing import Any

import yaml

#: The file of a folder that has the configuration of the server, instead of cases.
SETTINGS = "set.yaml"


def read_yaml(path: Path) -> Any:
    """Parse a file with the parser in C. The default one takes 3 s for the cases."""
    return yaml.load(path.read_text(), Loader=yaml.CSafeLoader)


DEPARTURES: list[dict[str, Any]] = read_yaml(Path(__file__).with_name("departures.yaml"))
_APPENDED = [re.compile(each["appends"].encode()) for each in DEPARTURES if "appends" in each]


def as_recorded(output: bytes) -> bytes:
    """Remove from a body, or from a command's output, the texts that a departure `appends`."""
    for pattern in _APPENDED:
        output = pattern.sub(rb"\g<to>", output)
    return output


def recorded_areas(folder: Path) -> list[dict[str, Any]]:
    """Return the files of a folder as they were recorded: `{"area": …, "cases": […]}`."""
    return [read_yaml(path) for path in sorted(folder.glob("*.yaml")) if path.name != SETTINGS]


def read_areas(folder: Path) -> list[dict[str, Any]]:
    """Return the files of a folder with the steps that the registry has to pass."""
    areas = recorded_areas(folder)
    cases = {case["name"]: case for area in areas for case in area["cases"]}
    for departure in DEPARTURES:
        for name in departure.get("cases", {}).keys() & cases.keys():
            for number, changes in departure["cases"][name].items():
                cases[name]["steps"][number - 1].update(changes)
    for addition in filter(None, (each.get("adds") for each in DEPARTURES)):
        for shown in extended_objects(areas, addition):
            shown.update(addition["fields"])
    return areas


def extended_objects(areas: list[dict[str, Any]], addition: dict[str, Any]) -> list[Any]:
    """Return the expected objects that get the fields of a departure's `adds`."""
    found = []
    for steps in (case["steps"] for area in areas for case in area["cases"]):
        started = {step["start"]: step for step in steps if "start" in step}
        for step in steps:
            if re.match(addition["to"], started.get(step.get("join"), step).get("do", "")):
                found += _objects_with(addition["beside"], step.get("expect"))
    wanted = addition.get("if_it_is")
    return [each for each in found if wanted in (None, each[addition["beside"]])]


def _objects_with(field: str, value: Any) -> list[Any]:
    parts = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    below = [each for part in parts for each in _objects_with(field, part)]
    return [value, *below] if isinstance(value, dict) and field in value else below
