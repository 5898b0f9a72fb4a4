"""Derives the catalog's instances from Services and EndpointSlices. It does no I/O.

The work for a changed slice depends on that slice only, not on the size of its Service.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec
from lightkube.models.discovery_v1 import Endpoint, EndpointConditions
from lightkube.resources import core_v1
from lightkube.resources.discovery_v1 import EndpointSlice

from registry.plugin_api import CRITICAL, PASSING, Service, ServicePort, Weights

from .names import Choice, Names
from .settings import Settings
from .templates import Template, read_template

_SERVICE_LABEL = "kubernetes.io/service-name"


class Key(NamedTuple):
    """Identifies a Kubernetes object of a given kind."""

    namespace: str
    name: str


class Instance(msgspec.Struct, frozen=True, gc=False):
    """A service instance, with the status and output of its check."""

    service: Service
    status: str
    output: str


class _Slice(NamedTuple):
    service: Key
    ports: dict[str, int]
    endpoints: list[Endpoint]


class Instances:
    """The instances that the catalog should have. `set_…` with None removes an object."""

    def __init__(self, settings: Settings, kept: Iterable[Choice] = ()) -> None:
        self._settings = settings
        self.names = Names(settings, kept)
        self._templates: dict[Key, Template | None] = {}
        self._slices: dict[Key, _Slice] = {}
        self._slices_of_service: dict[Key, set[Key]] = {}
        self._ids_of_slice: dict[Key, list[str]] = {}
        #: The instances by id and slice. An endpoint that moves is in two slices for a moment.
        self._versions: dict[str, dict[Key, Instance]] = {}
        #: An ordered set of the instance ids that may need a write, newest last. `Mirror` pops
        #: them.
        self.changed: dict[str, None] = {}

    def __iter__(self) -> Iterator[str]:
        return iter(self._versions)

    def get(self, instance_id: str) -> Instance | None:
        versions = self._versions.get(instance_id, {}).values()
        return max(versions, key=lambda each: each.status == PASSING, default=None)

    def set_service(self, key: Key, service: core_v1.Service | None) -> list[str]:
        """Add, update or remove a Service. Returns warnings, such as for invalid annotations."""
        self.names.forget(*key)
        template, warnings = (
            read_template(service, self._settings, self.names) if service else (None, [])
        )
        before = self._templates.pop(key, None)
        if template:
            self._templates[key] = template
        if template != before:
            for each in self._slices_of_service.get(key, ()):
                self._derive(each)
        return warnings

    def set_slice(self, key: Key, given: EndpointSlice | None) -> None:
        if before := self._slices.pop(key, None):
            self._slices_of_service[before.service].remove(key)
            if not self._slices_of_service[before.service]:
                del self._slices_of_service[before.service]
        if given and given.addressType in self._settings.ip_families:
            labels = given.metadata.labels if given.metadata else None
            service = Key(key.namespace, (labels or {}).get(_SERVICE_LABEL, ""))
            ports = {each.name or "": each.port for each in given.ports or () if each.port}
            self._slices[key] = _Slice(service, ports, given.endpoints or [])
            self._slices_of_service.setdefault(service, set()).add(key)
        self._derive(key)

    def _derive(self, key: Key) -> None:
        """Replace the instances that come from one slice."""
        source = self._slices.get(key)
        new = {}
        if source and (template := self._templates.get(source.service)):
            new = {each.service.id: each for each in _instances(template, source)}
        for instance_id in self._ids_of_slice.pop(key, ()):
            if instance_id not in new:
                del self._versions[instance_id][key]
                if not self._versions[instance_id]:
                    del self._versions[instance_id]
                self._mark_changed(instance_id)
        for instance_id, instance in new.items():
            versions = self._versions.setdefault(instance_id, {})
            if versions.get(key) != instance:
                versions[key] = instance
                self._mark_changed(instance_id)
        if new:
            self._ids_of_slice[key] = list(new)

    def _mark_changed(self, instance_id: str) -> None:
        self.changed.pop(instance_id, None)
        self.changed[instance_id] = None


def _instances(template: Template, source: _Slice) -> Iterator[Instance]:
    port = source.ports.get(template.port) if isinstance(template.port, str) else template.port or 0
    if port is None:
        return
    ports = _named_ports(source.ports, port)
    for endpoint in source.endpoints:
        address = endpoint.addresses[0]  # Kubernetes gives no meaning to further addresses
        host = f"[{address}]" if ":" in address else address
        pod = {
            "external-k8s-ref-name": endpoint.targetRef and endpoint.targetRef.name,
            "external-k8s-node-name": endpoint.nodeName,
        }
        service = Service(
            id=f"{source.service.name}.{source.service.namespace}.{host}:{port}",
            name=template.name,
            tags=template.tags,
            address=address,
            meta=template.meta | {key: value for key, value in pod.items() if value},
            port=port,
            ports=ports,
            weights=Weights(passing=template.weight),
        )
        yield Instance(service, *_health(endpoint.conditions or EndpointConditions()))


def _named_ports(ports: dict[str, int], default_port: int) -> tuple[ServicePort, ...] | None:
    """Return the named ports, or None unless there are several and one is the default port."""
    named = {name: port for name, port in sorted(ports.items()) if name}
    default = next((name for name, port in named.items() if port == default_port), None)
    if len(named) < 2 or default is None:
        return None
    return tuple(ServicePort(name, port, name == default) for name, port in named.items())


def _health(conditions: EndpointConditions) -> tuple[str, str]:
    # Kubernetes says that an unknown readiness counts as ready.
    if conditions.ready or (conditions.ready is None and not conditions.terminating):
        return PASSING, "The endpoint is ready"
    return CRITICAL, f"The endpoint is {'terminating' if conditions.terminating else 'not ready'}"
