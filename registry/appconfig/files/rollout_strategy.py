"""How the releases of an application are rolled out: the section `rollout` of the manifest."""

import re
from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from registry.characters import literal
from registry.errors import InvalidInput
from registry.values.fields.levels import Since
from registry.values.text.durations import MILLISECOND, parse_duration

STEPS_MAX = 16
SERVICES_MAX = 32
_NAME_CHARACTERS_MAX: Final = 512
_DURATION_MS_MAX: Final = 24 * 3_600_000

_STEP: Final = re.compile(r"[1-9][0-9]{0,5}|[1-9][0-9]?%|(?:tag|zone|id):[^\0- ]{1,256}")


class RolloutStrategy(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The steps and times of a rollout. An empty field is not set."""

    steps: tuple[str, ...] = ()  # such as ("1", "25%", "all"); the last step is always "all"
    bake_ms: int = 0  # how long the instances of a step are watched
    grace_ms: int = 0  # how long an instance may be down, to restart
    timeout_ms: int = 0  # how long an instance may take to show that the release works
    services: tuple[str, ...] = ()  # further services that read the application, without reports
    exclude: Annotated[tuple[str, ...], Since(8)] = ()  # services that take no part in rollouts

    @classmethod
    def parse(
        cls,
        steps: Iterable[str],
        bake: str,
        grace: str,
        timeout: str,
        services: Iterable[str],
        exclude: Iterable[str] = (),
    ) -> RolloutStrategy:
        """Parse a strategy from its text form. Raises `InvalidInput`."""
        listed = ["all" if each == "100%" else each for each in steps]
        strategy = cls(
            steps=(*listed, "all") if listed and listed[-1] != "all" else tuple(listed),
            bake_ms=_milliseconds("bake", bake),
            grace_ms=_milliseconds("grace", grace),
            timeout_ms=_milliseconds("timeout", timeout),
            services=tuple(services),
            exclude=tuple(exclude),
        )
        strategy.validate()
        return strategy

    def validate(self) -> None:
        for step in self.steps[:-1]:
            if not _STEP.fullmatch(step):
                raise InvalidInput(
                    f"{literal(step[:64])} is not a valid step: use a number, a share such as 25%, "
                    "tag:NAME, zone:NAME or id:NAME, and all only at the end"
                )
        if self.steps[-1:] not in ((), ("all",)):
            raise InvalidInput("the last step of a rollout must be all")
        names = (*self.services, *self.exclude)
        if any(len(name) > _NAME_CHARACTERS_MAX for name in names):
            raise InvalidInput(f"a service name can have at most {_NAME_CHARACTERS_MAX} characters")
        if len(self.steps) > STEPS_MAX or max(len(self.services), len(self.exclude)) > SERVICES_MAX:
            raise InvalidInput(
                f"a rollout can have at most {STEPS_MAX} steps and {SERVICES_MAX} services"
            )
        if not all(
            0 <= it <= _DURATION_MS_MAX for it in (self.bake_ms, self.grace_ms, self.timeout_ms)
        ):
            raise InvalidInput("bake, grace and timeout must be between 1ms and 24h")

    def over(self, lower: RolloutStrategy) -> RolloutStrategy:
        """Return this strategy, with the unset fields taken from `lower`."""
        names = self.__struct_fields__
        return RolloutStrategy(
            **{name: getattr(self, name) or getattr(lower, name) for name in names}
        )


DEFAULT_STRATEGY: Final = RolloutStrategy(
    steps=("1", "25%", "all"), bake_ms=120_000, grace_ms=30_000, timeout_ms=120_000
)

#: In the `approval` list of a manifest, this means that every profile needs approval.
EACH_PROFILE: Final = "*"


def _milliseconds(name: str, text: str) -> int:
    try:
        return (parse_duration(text) // MILLISECOND or 1) if text else 0
    except ValueError:
        raise InvalidInput(
            f"{name} must be a duration such as 30s or 5m, not {text[:64]!r}"
        ) from None
