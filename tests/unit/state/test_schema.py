"""The schema has every part that a module of the state defines."""

from importlib import import_module
from pathlib import Path
from types import ModuleType

import registry
from registry.state.backup.consul.importer import ConsulRecords
from registry.state.base import Command, Listener, Query
from registry.state.machine import SCHEMA
from registry.state.schema import Schema, declared_in
from registry.state.tables import PlainRows, Table

PACKAGE = Path(registry.__file__).parent
PARTS = (Table, PlainRows, Listener, ConsulRecords)


def test_the_listeners_run_in_a_fixed_order() -> None:
    """A listener sees the writes of earlier ones, so another order would make replicas differ."""
    assert [each.__module__.removeprefix("registry.") for each in SCHEMA.listeners] == [
        "state.catalog.history",
        "features.kv.versions.commands",
        "features.steering.state",
        "features.appconfig.tables.reports",
        "features.appconfig.rollout.evidence",
        "features.appconfig.serve.instance_lookup",
        "features.console.state.availability",  # it must see what drains did
        "features.console.state.times",
        "features.queries.state",
        "features.timeline.commands",
    ]


def test_a_listener_runs_once_whatever_its_name() -> None:
    own = ModuleType("own")
    importing = ModuleType("importing")
    vars(own)["after_comand"] = vars(importing)["imported"] = Listener(print)
    schema = Schema(*SCHEMA.modules, own)
    schema.add(importing)
    assert schema.listeners == (*SCHEMA.listeners, print)


def test_each_module_with_parts_is_in_the_schema() -> None:
    paths = (*(PACKAGE / "state").rglob("*.py"), *(PACKAGE / "features").rglob("*.py"))
    names = (".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts) for path in paths)
    modules = [import_module(name) for name in names if not name.endswith("__init__")]
    others = [module for module in modules if module not in SCHEMA.modules]
    known = {id(part) for kind in PARTS for part in declared_in(SCHEMA.modules, kind)}
    missing = [
        f"{module.__name__}.{name}"
        for module in others
        for name, value in vars(module).items()
        if (isinstance(value, PARTS) and id(value) not in known) or _is_unknown_request(value)
    ]
    assert not missing, "list the module in `machine.SCHEMA`, or in its feature's `state_hook`"


def _is_unknown_request(value: object) -> bool:
    if not (isinstance(value, type) and issubclass(value, Command | Query)):
        return False
    tags = {kind.__struct_config__.tag for kind in (*SCHEMA.commands, *SCHEMA.queries)}
    return value.__struct_config__.tag not in {*tags, value.__name__}
