"""The promised and provisional names of `registry/docs/stability.md`, and their record.

A line of the record is a thing and its parts, such as a route and its parameters.
"""

import inspect
from collections.abc import Iterable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

from registry.app.reference import metrics, settings
from registry.app.reference.hooks import PUBLIC_MODULES
from registry.cli.table import COMMANDS, load
from registry.config.flags import AGENT_FLAGS
from registry.config.values import AgentConfig
from registry.http import openapi
from registry.http.app import build_routes
from registry.http.extensions import http_hook
from registry.testing.api_server import make_facade
from support.upgrades.stored import DIRECTORY

Interface = dict[str, set[str]]
_Things = Iterator[tuple[str, Iterable[str]]]

RECORD = DIRECTORY / "interface.txt"


def _routes() -> _Things:
    agent = make_facade()
    router = build_routes(agent.plugins.from_features(http_hook, agent))
    document = openapi.document(router.endpoints())

    def resolved(reference: str) -> Any:
        section, name = reference.split("/")[-2:]
        return document["components"][section][name]

    def fields(part: Any, seen: set[str]) -> Iterator[str]:
        """Yield the names of JSON fields, at any depth."""
        if isinstance(part, list):
            for each in part:
                yield from fields(each, seen)
        elif isinstance(part, dict):
            if (reference := part.get("$ref")) and reference not in seen:
                seen.add(reference)
                yield from fields(resolved(reference), seen)
            yield from part.get("properties", ())
            yield from fields([part[key] for key in part if key != "DebugConfig"], seen)

    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            if operation["tags"] == ["internal"]:
                continue
            route = f"{method.upper()} {path}"
            parameters = (resolved(each["$ref"]) for each in operation["parameters"])
            yield f"route {route}", (each["name"] for each in parameters if each["in"] != "path")
            for kind, key in (("body", "requestBody"), ("response", "responses")):
                if names := set(fields(operation.get(key), set())):
                    yield f"{kind} {route}", names


def _commands() -> _Things:
    for name in COMMANDS:
        flags = [each.flag for each in AGENT_FLAGS] if name == "agent" else load(name).flags
        yield f"command {name}", (f"-{flag.name}" for flag in flags)


def _settings() -> _Things:
    for setting in settings.settings_of(AgentConfig()):
        for name in (setting.name, *setting.key.old_names):
            yield f"setting {name}", [setting.key.kind]


def _metrics() -> _Things:
    for group in metrics.sections().values():
        for spec in group:
            yield f"metric {spec.name}", [spec.kind, *spec.labels]


def _python() -> _Things:
    for module in map(import_module, (*PUBLIC_MODULES, "registry_agent_client")):
        for name in module.__all__:
            value = getattr(module, name)
            title = f"python {module.__name__}.{name}"
            if inspect.isfunction(value):
                yield title, _arguments(value)
            elif inspect.isclass(value):
                members = dict(_public(inspect.get_annotations(value) | vars(value)))
                yield title, members
                for member, method in members.items():
                    if inspect.isfunction(method) and (arguments := _arguments(method)):
                        yield f"{title}.{member}", arguments
            else:
                yield title, ()


def _public(members: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Leave out private members, and the single tests of a contract."""
    hidden = ("_", "test_")
    return (it for it in members.items() if it[0] == "__init__" or not it[0].startswith(hidden))


def _arguments(function: Any) -> list[str]:
    return [name for name in inspect.signature(function).parameters if name != "self"]


def present() -> Interface:
    found: Interface = {}
    for thing, parts in (*_routes(), *_commands(), *_settings(), *_metrics(), *_python()):
        found.setdefault(thing, set()).update(set(parts) - {"__init__"})
    return found


def recorded(record: Path = RECORD) -> Interface:
    lines = (line.partition(":") for line in record.read_text().splitlines() if line[0] != "#")
    return {thing: set(parts.split()) for thing, _, parts in lines}


def removed(old: Interface, new: Interface) -> list[str]:
    """Return the things and parts of `old` that `new` lacks."""
    things = [thing for thing in old if thing not in new]
    parts = [f"{t}: {part}" for t in old if t in new for part in sorted(old[t] - new[t])]
    return things + parts


def record_text(found: Interface) -> str:
    things = sorted(found.items())
    lines = [" ".join([f"{thing}:", *sorted(parts)]) for thing, parts in things]
    return "\n".join(["# By tools.releases.release", *lines, ""])
