"""`FeatureHook`: a hook that only built-in features (`registry.features`) may implement.

Such a hook hands out the core's own objects and runs on the agent's event loop, without isolation.
An exception is a bug of the registry, and stops the start. Third-party plugins get no such hooks,
because their code inside `apply`, for example, could make the servers' states differ.

The layers `state`, `server`, `agent` and `http` each declare one such hook, in their module
`extensions`. Features import these modules before the agent opens its ports, so these modules
import only types. A fifth hook is needed even earlier: `registry.agent.consul_import`.
"""

from collections.abc import Callable
from typing import Any


class FeatureHook[**P, R]:
    """A hook with the parameters `P` and the result `R`. It is the decorator of its
    implementations, so mypy checks each of them."""

    def __init__(self, name: str) -> None:
        #: The hook's name in the report of the plugins.
        self.name = name

    def __call__(self, function: Callable[P, R]) -> Implementation[P, R]:
        return Implementation(self, function)

    def functions_in(self, plugin: object) -> list[Callable[P, R]]:
        """Return the implementations of this hook in a feature's module `plugin`."""
        return [each.function for each in implementations_in(plugin) if each.hook is self]


class Implementation[**P, R]:
    def __init__(self, hook: FeatureHook[P, R], function: Callable[P, R]) -> None:
        self.hook = hook
        self.function = function


def implementations_in(plugin: object) -> list[Implementation[..., Any]]:
    """Return the feature hooks that a module implements. They are found by type, not by name."""
    members = getattr(plugin, "__dict__", {}).values()
    # Not `isinstance`, which evaluates lazy objects such as Django's settings.
    return [each for each in members if type(each) is Implementation]
