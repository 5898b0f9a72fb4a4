"""The two rules that let a command work with an agent of the last release.

The agent does not send a new field of a response, so that field needs a default. And the agent may
reject a new field of a request, so the command sends that field only if it is set.
"""

import pkgutil
import re
from collections.abc import Iterable, Iterator
from functools import cache
from importlib import import_module
from typing import Any, get_args, get_type_hints, is_typeddict

import msgspec

from support.plugins.packages import REPOSITORY
from support.upgrades import interface

RECORD = REPOSITORY / "tests/upgrades/testdata/responses.txt"

#: The name of a type -> its fields that have no default.
Required = dict[str, set[str]]


def required_fields(hints: Iterable[Any]) -> Required:
    """Describe the JSON objects among these types, and inside them."""
    found: Required = {}
    waiting = list(hints)
    while waiting:
        hint = waiting.pop()
        waiting += get_args(hint)
        fields = _fields(hint)
        # The API's fields begin with a capital. Other structs are no responses.
        if any(name[0].isupper() for name in fields) and hint.__name__ not in found:
            found[hint.__name__] = {name for name, is_required in fields.items() if is_required}
            waiting += get_type_hints(hint).values()
    return found


def _fields(hint: Any) -> dict[str, bool]:
    if is_typeddict(hint):
        return {name: name in hint.__required_keys__ for name in hint.__annotations__}
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return {each.encode_name: each.required for each in msgspec.structs.fields(hint)}
    return {}


def _shared_types() -> Iterator[type]:
    """The types of `registry.api_objects`, and the plain values that commands import."""
    for package in map(import_module, ("registry.api_objects", "registry.cli")):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            for each in list(vars(import_module(module.name)).values()):
                homes = "registry.api_objects", "registry.values"
                if isinstance(each, type) and each.__module__.startswith(homes):
                    yield each


def present() -> Required:
    return required_fields(_shared_types())


def response_errors(old: Required, new: Required) -> Iterator[str]:
    for kind, required in old.items():
        if kind not in new:
            yield f"{kind} is gone: rename or delete its line in {RECORD.name}"
        for name in sorted(new.get(kind, required) - required):
            yield f"{kind}.{name} needs a default or `NotRequired`: an older agent does not send it"


@cache
def _released_bodies() -> dict[str, set[str]]:
    """A pattern of method and path -> the fields that the last release reads in the body."""
    return {
        re.sub(r"\{.*?\}", ".*", thing.removeprefix("body ")): fields
        for thing, fields in interface.recorded().items()
        if thing.startswith("body ")
    }


def request_errors(method: str, path: str, body: object) -> Iterator[str]:
    route = f"{method} {path.partition('?')[0]}"
    known = [fields for each, fields in _released_bodies().items() if re.fullmatch(each, route)]
    for name in _unset_fields(body) if known else ():
        if not any(name in fields for fields in known):
            yield f"{route} sends the unset field {name}, which an older agent does not know"


def _unset_fields(data: object) -> Iterator[str]:
    if isinstance(data, list):
        for each in data:
            yield from _unset_fields(each)
    elif isinstance(data, dict):
        for name, value in data.items():
            if not value and re.fullmatch(r"[A-Z]\w*", name):  # other keys are data, such as paths
                yield name
            yield from _unset_fields(value)
