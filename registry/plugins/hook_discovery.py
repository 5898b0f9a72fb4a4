"""Finds the hooks that a plugin implements, and records the mistakes that authors make in them."""

import difflib
import inspect
from annotationlib import Format
from collections.abc import Mapping
from types import MethodType, ModuleType
from typing import cast, override

import pluggy

from registry import hooks
from registry.hooks.markers import PROJECT
from registry.plugins import isolation
from registry.plugins.features import implementations_in
from registry.plugins.hook_options import options_error
from registry.plugins.record import BUILTIN, PluginRecord

HOOK_NAMES = [name for name in hooks.__all__ if name.startswith("registry_")]
_DECLARATIONS = {name: getattr(hooks, name) for name in HOOK_NAMES}
_LIST_HOOKS = {"registry_permissions", *(rule.hook for rule in isolation.RULES.values())}


class _Manager(pluggy.PluginManager):
    @override
    def parse_hookimpl_opts(self, plugin: object, name: str) -> pluggy.HookimplOpts | None:
        """Look only at functions. pluggy would evaluate lazy objects such as Django's settings."""
        kind = type(inspect.getattr_static(plugin, name, None))
        may_be_function = kind is MethodType or hasattr(kind, "__get__")
        return super().parse_hookimpl_opts(plugin, name) if may_be_function else None


def find_hooks(plugin: object, record: PluginRecord) -> pluggy.PluginManager | None:
    """Return a manager with the plugin's hooks, or record why there is none. May run its code."""
    manager = _Manager(PROJECT)
    manager.register(plugin, name=record.name)
    marked = {caller.name: caller for caller in manager.get_hookcallers(plugin) or ()}
    if isinstance(plugin, type) and any(map(_needs_instance, marked.values())):
        text = f"the entry point names the class {plugin.__name__}; name a module or an instance"
        record.failed_to_load("load", text)
        return None
    _record_hook_errors(plugin, marked, record)
    declared = [hook for hook in HOOK_NAMES if hook in marked]
    for hook in declared:
        if reason := options_error(marked[hook], returns_list=hook in _LIST_HOOKS):
            record.failed_to_load("load", reason)
            return None
    # Declare only the hooks that this plugin implements. Declaring all takes milliseconds.
    if declared:
        module = ModuleType(hooks.__name__)
        vars(module).update({hook: _DECLARATIONS[hook] for hook in declared})
        try:
            manager.add_hookspecs(module)  # compares the plugin's arguments with the hooks'
        except pluggy.PluginValidationError as error:
            record.failed_to_load("load", _last_line(error))
            return None
    return manager


def _needs_instance(caller: pluggy.HookCaller) -> bool:
    functions = (each.function for each in caller.get_hookimpls())
    return any(
        "self" in inspect.signature(each, annotation_format=Format.STRING).parameters
        for each in functions
    )


def _record_hook_errors(
    plugin: object, marked: Mapping[str, pluggy.HookCaller], record: PluginRecord
) -> None:
    """Record likely mistakes: unknown hook names, and hook functions without the decorator."""
    functions = [each.function for caller in marked.values() for each in caller.get_hookimpls()]
    for name, caller in marked.items():
        if name not in HOOK_NAMES and not all(each.optionalhook for each in caller.get_hookimpls()):
            near = difflib.get_close_matches(name, HOOK_NAMES, 1)
            hint = f"; did you mean {near[0]}?" if near else ""
            record.failed_to_load(name, f"there is no hook of this name{hint}")
    of_features = [each.hook.name for each in implementations_in(plugin)]
    if record.source != BUILTIN:
        for name in of_features:
            record.failed(name, "only built-in features may implement this hook")
    else:
        for name in set(dir(plugin)) - {*HOOK_NAMES, *marked}:
            if name.startswith("registry_") and callable(getattr(plugin, name)):
                record.failed(name, "lacks the decorator of its hook, so never called")
    for name in HOOK_NAMES:
        function = getattr(plugin, name, None)
        # An imported declaration is not an implementation: `from registry.hooks import *`.
        if callable(function) and function not in (*functions, getattr(hooks, name)):
            record.failed_to_load(name, "not marked with @hookimpl, so never called")
    if not (marked or of_features or record.load_errors):
        record.failed_to_load("load", f"implements no hook; {_advice_without_hooks(plugin)}")


def _advice_without_hooks(plugin: object) -> str:
    for name in dir(plugin):
        value = inspect.getattr_static(plugin, name, None)
        # Not `isinstance`, which would evaluate a lazy object.
        kind = cast("type", value) if issubclass(type(value), type) else type(value)
        if any(hook in vars(base) for base in kind.__mro__ for hook in HOOK_NAMES):
            return f"move the hooks out of the class {kind.__name__}, and make them plain functions"
    return "a helper module needs a leading _"


def _last_line(error: Exception) -> str:
    """The last line of a pluggy error, which says what is wrong."""
    return " ".join(str(error).split("\n")[-1].split())
