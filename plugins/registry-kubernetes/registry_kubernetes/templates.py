"""Decides whether a Service is mirrored, and reads what its instances have in common."""

import re
from collections.abc import Callable

import msgspec
from lightkube.models.core_v1 import ServiceSpec
from lightkube.resources.core_v1 import Service

from registry.plugin_api import PORT_MAX, SERVERS_SERVICE_ID, WEIGHT_MAX, metadata_error

from .names import NAMESPACE_KEY, Choice, Names
from .settings import NAME, Settings

#: The metadata by which the plugin recognizes its node and its instances.
OWNER = {"mirrored-by": "registry-kubernetes"}
SOURCE = {"external-source": "kubernetes"}

_PREFIX = "consul.hashicorp.com/service-"
_BOOLEANS = dict.fromkeys(("1", "t", "true"), True) | dict.fromkeys(("0", "f", "false"), False)


class Template(msgspec.Struct, frozen=True):
    """The fields that all instances of a Service share."""

    name: str
    port: str | int | None  # the name of a port, its number, or None if the Service has no ports
    tags: tuple[str, ...]
    meta: dict[str, str]
    weight: int


def read_template(
    service: Service, settings: Settings, names: Names
) -> tuple[Template | None, list[str]]:
    """Return a Service's template (None if it is not mirrored), and a list of warnings."""
    metadata = service.metadata
    assert metadata is not None, "the API server names each Service"
    namespace = metadata.namespace or ""
    spec = service.spec or ServiceSpec()
    if settings.has_all_namespaces and namespace in settings.exclude_namespaces:
        return None, []
    if not settings.labels.items() <= (metadata.labels or {}).items():
        return None, []
    annotations = _Annotations(metadata.annotations or {})
    if not annotations.sync(settings.default_sync) or spec.type == "ExternalName":
        return None, annotations.warnings
    own_name = metadata.name or ""

    def allows(key: str, value: str) -> bool:
        return names.allows(Choice(namespace, own_name, key, value))

    name = annotations.name(settings.name_of(namespace, own_name), allows)
    if name.lower() == SERVERS_SERVICE_ID:
        return None, [f"it is not mirrored, because the name {name} belongs to the servers"]
    template = Template(
        name=name,
        port=annotations.port([port.name or "" for port in spec.ports or ()]),
        tags=tuple(dict.fromkeys(["k8s", *annotations.tags()])),
        meta=annotations.meta(allows) | SOURCE | OWNER | {NAMESPACE_KEY: namespace},
        weight=annotations.weight(),
    )
    return template, annotations.warnings


class _Annotations:
    """Reads a Service's annotations. A missing or invalid annotation gives the default."""

    def __init__(self, annotations: dict[str, str]) -> None:
        self._given = {
            key.removeprefix(_PREFIX): value.strip()
            for key, value in annotations.items()
            if key.startswith(_PREFIX)
        }
        self.warnings: list[str] = []

    def sync(self, default: bool) -> bool:
        text = self._given.get("sync", "").lower()
        if text not in _BOOLEANS:
            self._ignore("sync", "it must be true or false")
        return _BOOLEANS.get(text, default)

    def name(self, default: str, allows: Callable[[str, str], bool]) -> str:
        name = self._given.get("name", default)
        if not NAME.fullmatch(name):
            self._ignore("name", "it may have only letters, digits, - and _")
        elif name == default or allows("name", name):
            return name
        else:
            self._ignore("name", "it needs allow_name_annotation")
        return default

    def port(self, names: list[str]) -> str | int | None:
        if (text := self._given.get("port")) in names:
            return text
        if number := self._number("port", PORT_MAX):
            return number
        self._ignore("port", "it must be a port number, or the name of a port of the Service")
        return names[0] if names else None

    def tags(self) -> list[str]:
        parts = re.split(r"(?<!\\),", self._given.get("tags", ""))
        return [part.strip().replace("\\,", ",") for part in parts if part.strip()]

    def meta(self, allows: Callable[[str, str], bool]) -> dict[str, str]:
        pairs: dict[str, str] = {}
        for key, value in self._given.items():
            if key.startswith("meta-"):
                pair = {key.removeprefix("meta-"): value}
                if key.startswith("meta-eureka-") and not allows(key, value):
                    self._ignore(
                        key, "it can name another service, so it needs allow_name_annotation"
                    )
                elif error := metadata_error(pair):
                    self._ignore(key, error)
                else:
                    pairs |= pair
        return pairs

    def weight(self) -> int:
        if not (weight := self._number("weight", WEIGHT_MAX)):
            self._ignore("weight", f"it must be a number from 1 to {WEIGHT_MAX}")
        return weight or 1

    def _number(self, key: str, highest: int) -> int:
        """Return 0 unless the annotation is a number from 1 to `highest`."""
        text = self._given.get(key, "")
        return int(text) if re.fullmatch("[0-9]{1,5}", text) and int(text) <= highest else 0

    def _ignore(self, key: str, reason: str) -> None:
        if key in self._given:
            self.warnings.append(f"its annotation {_PREFIX}{key} is ignored: {reason}")
