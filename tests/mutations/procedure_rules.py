"""The rules by which procedures combine, and `registry status` is green only if all works."""

from mutations.rule import Rule, Seed
from registry.agent.self_checks.settings import differences
from registry.agent.self_checks.tokens import TokenCheck
from registry.cli.init.cluster import host_files

_STEPS = "--fleet procedures --steps"

PROCEDURE_RULES = {
    "green-settings": Rule(
        "`status` is green while one server allows what the others deny",
        [(differences, "len(by_value) > 1", "False")],
        Seed(0, f"{_STEPS} other_acl_policy"),
    ),
    "green-tokens": Rule(
        "`status` trusts a token that it has once found",
        [(TokenCheck._missing, "version, set()", "version, self._lasting")],
        Seed(0, f"{_STEPS} back_up lost_token"),
    ),
    "retired-key": Rule(
        "a new server gets the retired key of secrets",
        [
            (
                host_files,
                "keys_in_use(secrets.secrets_keys)",
                "secrets.secrets_keys.splitlines()[-1]",
            )
        ],
        Seed(0, f"{_STEPS} rotate_secrets replace_server"),
    ),
}
