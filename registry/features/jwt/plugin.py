"""Adds the login type `jwt`."""

from __future__ import annotations

from registry.hooks import LoginType, hookimpl


@hookimpl
def registry_login_types() -> list[LoginType]:
    from registry.features.jwt.login import JwtLogin

    login = JwtLogin()
    return [LoginType(name="jwt", value_names=login.value_names, verify=login.verify)]
