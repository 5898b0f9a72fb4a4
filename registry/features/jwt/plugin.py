"""Adds the login types `jwt` and `oidc`."""

from registry.hooks import LoginType, hookimpl


@hookimpl
def registry_login_types() -> list[LoginType]:
    from registry.features.jwt.login import JwtLogin
    from registry.features.jwt.oidc import OidcLogin
    from registry.plugins.browser_login import BrowserLoginType

    jwt = JwtLogin()
    oidc = OidcLogin(jwt)
    return [
        LoginType(name="jwt", value_names=jwt.value_names, verify=jwt.verify, probe=jwt.probe),
        BrowserLoginType(
            name="oidc",
            value_names=oidc.value_names,
            verify=oidc.verify,
            probe=oidc.probe,
            start=oidc.start,
            finish=oidc.finish,
        ),
    ]
