"""Adds the login type `kubernetes`."""

from registry.hooks import LoginType, hookimpl


@hookimpl
def registry_login_types() -> list[LoginType]:
    from registry.features.kubernetes.login import Claims, probe, value_names, verify

    return [
        LoginType(
            name="kubernetes",
            value_names=value_names,
            verify=verify,
            claims_type=Claims,
            probe=probe,
        )
    ]
