"""Finds the feature that turns the keys of version 1.0 into a release."""

from __future__ import annotations

from registry.builtins import from_all_features
from registry.plugins.migration import Migrate, migration_hook


def load_migration() -> Migrate:
    (migrate,) = from_all_features(migration_hook)
    return migrate
