"""Decides which Services may choose their names by an annotation.

A chosen name passes access control, because the plugin may write every service. So it needs
`allow_name_annotation`. While that setting is unset, the names that were mirrored before stay, so
that an upgrade renames no service. They are stored, because a Service may have no endpoints later.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

import msgspec

from registry.errors import Rejected
from registry.hooks import Finding, PluginContext
from registry.plugin_api import Service

from .settings import Settings

NAMESPACE_KEY = "external-k8s-ns"

_STORE_KEY = "kept-names"
_LISTED_MAX = 20


class Choice(NamedTuple):
    """An annotation that names a service. `key` is "name", or "meta-eureka-…"."""

    namespace: str
    service: str
    key: str
    value: str


class Names:
    """Judges the choices of Services, and remembers the verdicts for `registry status`."""

    def __init__(self, settings: Settings, kept: Iterable[Choice] = ()) -> None:
        self._setting = settings.allow_name_annotation
        self._kept = frozenset(kept)
        self._judged: dict[tuple[str, str], list[Choice]] = {}

    def allows(self, choice: Choice) -> bool:
        if self._setting is None:
            self._judged.setdefault((choice.namespace, choice.service), []).append(choice)
            return choice in self._kept
        return self._setting

    def forget(self, namespace: str, service: str) -> None:
        self._judged.pop((namespace, service), None)

    def findings(self) -> Iterator[Finding]:
        """Yield notes. A warning would let one namespace turn everybody's `status` red."""
        choices = sorted(each for some in self._judged.values() for each in some)
        remedy = (
            "Set allow_name_annotation to true if you trust every namespace with every name, "
            "or to false to ignore all such annotations."
        )
        for is_kept, start in (
            (True, "These Kubernetes Services keep the names of their annotations"),
            (False, "The name annotations of these Kubernetes Services are ignored"),
        ):
            if found := [each for each in choices if (each in self._kept) == is_kept]:
                yield Finding(severity="note", text=f"{start}: {_listed(found)}.", remedy=remedy)


def _listed(choices: list[Choice]) -> str:
    shown = [f"{it.namespace}/{it.service} ({it.value[:64]})" for it in choices[:_LISTED_MAX]]
    more = len(choices) - len(shown)
    return ", ".join(shown) + (f" and {more} more" if more else "")


async def kept_choices(
    context: PluginContext[Settings], mirrored: Iterable[Service]
) -> set[Choice]:
    """Return the choices that stay, and store them. `mirrored` are the plugin's instances."""
    settings = context.settings
    entry = await context.store.get(_STORE_KEY)
    stored = msgspec.json.decode(entry.value, type=set[Choice]) if entry else set()
    kept: set[Choice] = set()
    if settings.allow_name_annotation is None:
        kept = stored.union(*(_choices_in(each, settings) for each in mirrored))
    if kept != stored:
        with suppress(Rejected):  # too many for the store; the catalog still shows them
            await context.store.put(_STORE_KEY, msgspec.json.encode(sorted(kept)))
    return kept


def _choices_in(instance: Service, settings: Settings) -> Iterator[Choice]:
    meta = instance.meta or {}
    owner = meta.get(NAMESPACE_KEY, ""), instance.id.partition(".")[0]
    if instance.name != settings.name_of(*owner):
        yield Choice(*owner, "name", instance.name)
    for key, value in meta.items():
        if key.startswith("eureka-"):
            yield Choice(*owner, f"meta-{key}", value)
