"""Plugins: finds, loads, orders and calls them, isolates their failures, and reports on them.

A plugin is an entry point of the group `registry` in an installed distribution, or a module or
package in a `-plugin-dir` (`discovery`). The order is: built-in features, installed plugins by
name, then plugin directories as configured, each sorted by name (`loader`). A plugin that has its
settings (`configured`) contributes, in that order. If two plugins use the same name ("http" as a
check type, `GET /v1/kv/` as a route), the first one gets it (`collection`).

**Isolation.** Built-in features run where they are called. The code of every other plugin runs in
threads of that plugin (`threads`): asynchronous functions on the plugin's event loop, other
functions in pools of `workers`. So a plugin that raises, hangs, blocks or returns nonsense only
loses its own contribution: the call ends at its time limit (`invoker`), and the failure is logged,
kept for the report and counted (`record`). A function that keeps timing out is paused
for seconds. Functions that a plugin provides for later calls (the runner of its check type, its
HTTP handler) are wrapped in the same way (`isolation`), and their `results` are checked.

Start with `Plugins.load`.
"""

from typing import TYPE_CHECKING

from registry.runtime.lazy_names import lazy_names

if TYPE_CHECKING:
    from registry.plugins.collection import Plugins
else:  # the configuration imports `settings`, also in commands that load no plugin
    __getattr__ = lazy_names(__name__, {"registry.plugins.collection": ["Plugins"]})

__all__ = ["Plugins"]
