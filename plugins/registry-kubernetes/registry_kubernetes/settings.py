"""The settings in `plugins.settings.kubernetes-sync`."""

import re
from typing import Annotated, Literal

import msgspec

ALL_NAMESPACES = "*"

#: Matches the namespace and service names that are usable in DNS.
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,252}")
_NOT_EMPTY = msgspec.Meta(min_length=1)


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The plugin's settings. Without `namespaces`, the plugin does nothing."""

    namespaces: Annotated[tuple[str, ...], _NOT_EMPTY]
    exclude_namespaces: tuple[str, ...] = ("kube-system", "kube-public")
    labels: dict[str, str] = {}
    default_sync: bool = True
    service_name: str = "{name}-{namespace}"
    #: Unset, only the names that are already mirrored stay; see `names.py`.
    allow_name_annotation: bool | None = None
    ip_families: Annotated[tuple[Literal["IPv4", "IPv6"], ...], _NOT_EMPTY] = ("IPv4", "IPv6")
    node: Annotated[str, _NOT_EMPTY] = "kubernetes"
    kubeconfig: str = ""

    def __post_init__(self) -> None:
        if not (self.has_all_namespaces or all(map(NAME.fullmatch, self.namespaces))):
            raise ValueError('namespaces must be a list of names, or ["*"]')
        if "{name}" not in self.service_name or not NAME.fullmatch(self.name_of("a", "a")):
            raise ValueError(
                "service_name must have {name}, and may have {namespace}, letters, digits, - and _"
            )

    @property
    def has_all_namespaces(self) -> bool:
        return self.namespaces == (ALL_NAMESPACES,)

    def name_of(self, namespace: str, name: str) -> str:
        """Return the catalog name of a Service that has no annotation for its name."""
        return self.service_name.replace("{namespace}", namespace).replace("{name}", name)
