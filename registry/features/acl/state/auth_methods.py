"""The objects of login: auth methods and their binding rules."""

from typing import override

import msgspec

from registry.characters import fold
from registry.values.acl import HIDDEN, TemplateVariables
from registry.values.fields.bounds import Unsigned

#: The types whose settings are known here. Any setting of a plugin's type may be a secret.
_BUILT_IN_TYPES = ("jwt", "kubernetes", "oidc")
#: The secret settings of these types, in lower case. Reading their values needs acl write.
_SECRET_KEYS = ("oidcclientsecret", "serviceaccountjwt")


class AclAuthMethod(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Says how to verify the bearer token of a login, and what kind of ACL token to issue."""

    name: str = ""
    type: str = ""  # the name of a `registry.hooks.LoginType`
    display_name: str = ""
    description: str = ""
    max_token_ttl_ns: int = 0  # 0 = the tokens never expire
    token_locality: str = ""  # "local", "global", or "" for local
    token_name_format: str = ""  # may contain variables; "" = the tokens have no name
    config: str = "{}"  # a JSON object; only the login type interprets it
    create_index: Unsigned = 0
    modify_index: Unsigned = 0

    @override
    def __repr__(self) -> str:
        return f"AclAuthMethod(name={self.name!r})"  # the configuration may have secrets

    def without_secrets(self) -> AclAuthMethod:
        config = msgspec.json.decode(self.config)
        is_known = self.type in _BUILT_IN_TYPES
        secret = (key for key in config if not is_known or fold(key) in _SECRET_KEYS)
        hidden = {key: HIDDEN for key in secret if config[key]}
        text = msgspec.json.encode(config | hidden).decode() if hidden else self.config
        return msgspec.structs.replace(self, config=text)


class BindingRule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Gives one role, policy or identity to the logins whose claims match the selector."""

    id: str = ""
    description: str = ""
    auth_method: str = ""
    selector: str = ""  # a filter expression; "" matches all logins
    bind_type: str = ""  # "service", "node", "role", "policy" or "templated-policy"
    bind_name: str = ""  # may contain `${value.NAME}`
    # For a templated policy; may contain `${value.NAME}`.
    bind_vars: TemplateVariables | None = None
    create_index: Unsigned = 0
    modify_index: Unsigned = 0
