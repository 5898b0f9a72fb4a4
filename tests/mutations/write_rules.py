"""Rules of the steps of a write, and of their order."""

from typing import Any

from mutations.rule import Rule
from registry.server.writes.disabled_features import refusing_steps
from registry.server.writes.pipeline import write_steps
from registry.server.writes.retries import _retry
from registry.server.writes.validation import Validation

_ORDER = "server/writes/test_order.py::"
_VALIDATE = 'WriteStep("validate", (KeyCommand,), validation.run),'
_RENEW = 'WriteStep("renew in memory"'


def _moved(step: str, *, before: str) -> list[tuple[Any, str, str]]:
    indent = "        "  # other lines name the guards too
    return [(write_steps, indent + step, ""), (write_steps, before, f"{step} {before}")]


WRITE_RULES = {
    "authorize-first": Rule(
        "a plugin sees a write that the token does not allow",
        _moved(_VALIDATE, before="retry_step("),
        _ORDER + "test_no_plugin_sees_a_denied_write",
    ),
    "authorize-again": Rule(
        "a token that was deleted while a validator worked still writes",
        [(Validation._validate, "self.authorize.run(write, proceed)", "proceed(write)")],
        _ORDER + "test_a_token_that_ends_while_a_validator_works_writes_nothing",
    ),
    "validate-before-guards": Rule(
        "a guard answers before the validators have seen the write",
        _moved(_VALIDATE, before=_RENEW),
        _ORDER + "test_the_first_check_that_fails_answers",
    ),
    "retry-overtaken": Rule(
        "a write that another has overtaken is not checked again",
        [(_retry, "is not OVERTAKEN", "is not None")],
        _ORDER + "test_an_overtaken_write_is_validated_once",
    ),
    "missing-step": Rule(
        "a leader without the feature appconfig proposes a release that it has not prepared",
        [(refusing_steps, "need.name not in names", "False")],
        "features/appconfig/plan/test_disabled_leader.py::test_what_the_leader_must_prepare_is_refused",
    ),
}
