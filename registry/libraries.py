"""Imports a part of a library without the rest of it.

`import uvicorn` also loads uvicorn's command line and its supervisor of processes, and
`import watchfiles` loads its runner of programs. An agent uses none of them, but they take 2 MiB
and 20 ms.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from typing import Any


def defer_package(name: str, **modules: str) -> None:
    """Let a package be imported without running its `__init__.py`.

    `modules` has the module that defines each name that the agent uses. If any code needs another
    name, or a module is missing, `__init__.py` runs. So plugins can use the package as usual.
    """
    if name in sys.modules or (spec := find_spec(name)) is None or spec.loader is None:
        return
    package, loader = module_from_spec(spec), spec.loader

    def find(attribute: str) -> Any:
        if attribute in modules:
            with suppress(ImportError, AttributeError):
                return getattr(import_module(f"{name}.{modules[attribute]}"), attribute)
        vars(package).pop("__getattr__", None)
        loader.exec_module(package)
        return getattr(package, attribute)

    vars(package)["__getattr__"] = find
    sys.modules[name] = package
