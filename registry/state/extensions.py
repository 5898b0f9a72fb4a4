"""The hook with which a built-in feature adds tables, commands and queries to the state."""

from collections.abc import Sequence
from types import ModuleType

from registry.plugins.features import FeatureHook

#: Returns the feature's modules for the schema (`registry.state.schema`), in the order in which
#: their listeners run. Called before any state is opened, even if the feature is disabled: all
#: servers must apply the same log.
state_hook: FeatureHook[[], Sequence[ModuleType]] = FeatureHook("registry_state")
