"""From Services and EndpointSlices to instances, without a server."""

from typing import Any

import msgspec
import pytest
from lightkube.resources.core_v1 import Service
from lightkube.resources.discovery_v1 import EndpointSlice
from registry_kubernetes import instances as module
from registry_kubernetes.instances import Instances, Key
from registry_kubernetes.settings import Settings

from registry.values.catalog import ServicePort

WEB = Key("shop", "web")
PORTS = {"http": 8080, "grpc": 9090}


def service(namespace: str = "shop", **annotations: str) -> Service:
    given = {
        f"consul.hashicorp.com/service-{key.replace('_', '-')}": value
        for key, value in annotations.items()
    }
    metadata = {"namespace": namespace, "name": "web", "annotations": given, "labels": {"a": "b"}}
    ports = [{"name": name, "port": 80} for name in PORTS]
    return msgspec.convert({"metadata": metadata, "spec": {"ports": ports}}, Service)


def endpoints(*addresses: str, ports: dict[str, int] = PORTS, **conditions: bool) -> EndpointSlice:
    fields = {
        "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv6" if ":" in addresses[0] else "IPv4",
        "ports": [{"name": name, "port": port} for name, port in ports.items()],
        "endpoints": [{"addresses": [each], "conditions": conditions} for each in addresses],
    }
    return msgspec.convert(fields, EndpointSlice)


def mirrored(given: Service, *slices: EndpointSlice, **settings: Any) -> Instances:
    instances = Instances(Settings(**{"namespaces": ("*",)} | settings))
    for number, each in enumerate(slices):
        instances.set_slice(Key(given.metadata.namespace, str(number)), each)
    instances.set_service(Key(given.metadata.namespace, "web"), given)
    return instances


def only(instances: Instances) -> Any:
    (instance_id,) = instances
    return instances.get(instance_id)


@pytest.mark.parametrize(
    ("given", "settings", "name"),
    [
        (service(), {}, "web-shop"),
        (service(), {"service_name": "k8s-{name}"}, "k8s-web"),
        (service(name="cart"), {}, "web-shop"),
        (service(name="cart"), {"allow_name_annotation": True}, "cart"),
        (service(name="cart"), {"allow_name_annotation": False}, "web-shop"),
        (service(name="Consul"), {"allow_name_annotation": True}, None),
        (service(sync="false"), {}, None),
        (service(), {"default_sync": False}, None),
        (service(sync="True"), {"default_sync": False}, "web-shop"),
        (service(), {"labels": {"a": "b"}}, "web-shop"),
        (service(sync="true"), {"labels": {"a": "c"}}, None),
        (service("kube-system", sync="true"), {}, None),
        (service("kube-system"), {"namespaces": ("kube-system",)}, "web-kube-system"),
        (service(), {"ip_families": ("IPv6",)}, None),
    ],
)
def test_selection_and_name(given: Service, settings: Any, name: str | None) -> None:
    instances = mirrored(given, endpoints("10.0.0.1"), **settings)
    assert [instances.get(each).service.name for each in instances] == ([name] if name else [])


def test_annotations() -> None:
    given = service(port="grpc", tags=r"a, b\,c,", meta_team="x", weight="7", meta_mirrored_by="me")
    found = only(mirrored(given, endpoints("10.0.0.1"))).service
    assert (found.port, found.tags, found.weights.passing) == (9090, ("k8s", "a", "b,c"), 7)
    assert found.ports == (ServicePort("grpc", 9090, True), ServicePort("http", 8080))
    assert (found.meta["team"], found.meta["mirrored-by"]) == ("x", "registry-kubernetes")
    found = only(mirrored(service(port="1234"), endpoints("10.0.0.1"))).service
    assert (found.port, found.ports) == (1234, None)


@pytest.mark.parametrize(
    ("key", "value"),
    [("sync", "no!"), ("name", "a.b"), ("port", "70000"), ("weight", "0"), ("meta-consul-b", "c")],
)
def test_an_invalid_annotation_is_ignored_with_a_warning(key: str, value: str) -> None:
    instances = mirrored(service(), endpoints("10.0.0.1"))
    before = only(instances)
    (warning,) = instances.set_service(WEB, service(**{key: value}))
    assert f"service-{key} is ignored" in warning
    assert only(instances) == before


@pytest.mark.parametrize(
    ("conditions", "status", "output"),
    [
        ({}, "passing", "ready"),
        ({"ready": False}, "critical", "not ready"),
        ({"ready": False, "serving": True, "terminating": True}, "critical", "terminating"),
        ({"terminating": True}, "critical", "terminating"),
        ({"ready": True, "terminating": True}, "passing", "ready"),  # publishNotReadyAddresses
    ],
)
def test_health(conditions: Any, status: str, output: str) -> None:
    found = only(mirrored(service(), endpoints("10.0.0.1", **conditions)))
    assert (found.status, found.output) == (status, f"The endpoint is {output}")


def test_each_slice_has_its_own_ports() -> None:
    slices = [endpoints("10.0.0.1", ports=ports) for ports in (PORTS, {"http": 1}, {"grpc": 2})]
    assert set(mirrored(service(), *slices)) == {"web.shop.10.0.0.1:8080", "web.shop.10.0.0.1:1"}


def test_an_endpoint_stays_while_any_slice_has_it() -> None:
    instances = mirrored(service(), endpoints("10.0.0.1", ready=False), endpoints("10.0.0.1"))
    assert only(instances).status == "passing"
    instances.set_slice(Key("shop", "1"), None)
    assert only(instances).status == "critical"
    instances.set_slice(Key("shop", "0"), None)
    assert not list(instances)


def test_a_change_costs_only_its_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    instances = mirrored(service(), *(endpoints(f"10.0.{n}.1", f"10.0.{n}.2") for n in range(50)))
    instances.changed.clear()
    derived = []
    health = module._health
    monkeypatch.setattr(module, "_health", lambda each: derived.append(each) or health(each))
    instances.set_service(WEB, service())
    instances.set_slice(Key("shop", "7"), endpoints("10.0.7.1", "10.0.7.3"))
    assert list(instances.changed) == ["web.shop.10.0.7.2:8080", "web.shop.10.0.7.3:8080"]
    assert len(derived) == 2


@pytest.mark.parametrize(
    "given",
    [
        {"namespaces": []},
        {"namespaces": ["*", "shop"]},
        {"namespaces": ["a/b"]},
        {"service_name": "{namespace}"},
        {"service_name": "{name}.{other}"},
    ],
)
def test_invalid_settings(given: Any) -> None:
    with pytest.raises(msgspec.ValidationError, match=next(iter(given))):
        msgspec.convert({"namespaces": ["*"]} | given, Settings)


@pytest.mark.parametrize("is_allowed", [True, False])
def test_a_virtual_address_for_eureka_counts_as_a_name(is_allowed: bool) -> None:
    given = service(meta_eureka_vipAddress="cart")
    instances = mirrored(given, endpoints("10.0.0.1"), allow_name_annotation=is_allowed)
    assert ("eureka-vipAddress" in only(instances).service.meta) == is_allowed
