"""Refuses the options of pluggy's `@hookimpl` that cannot work for isolated plugins.

Each plugin is called alone, in its own threads and with its own time limit. Options that relate one
plugin's function to those of other plugins would silently have no effect.
"""

import pluggy

_ISOLATED = "each plugin is called alone, so it cannot see the results of other plugins"
_ORDERED = "the setting plugins.order decides the order of plugins"
_REFUSED = {
    "wrapper": _ISOLATED,
    "hookwrapper": _ISOLATED,
    "tryfirst": _ORDERED,
    "trylast": _ORDERED,
}


def options_error(caller: pluggy.HookCaller, *, returns_list: bool) -> str | None:
    """Return why one plugin's functions for a hook cannot be used, or None if they can."""
    functions = caller.get_hookimpls()
    for option, reason in _REFUSED.items():
        if any(getattr(each, option) for each in functions):
            return f"{caller.name}: remove {option}=True from @hookimpl: {reason}"
    if len(functions) > 1 and not returns_list:
        return (
            f"{caller.name}: has {len(functions)} functions, but only a hook that returns a list "
            "can have several; merge them"
        )
    return None
