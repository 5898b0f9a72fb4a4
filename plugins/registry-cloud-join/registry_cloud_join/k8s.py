"""`provider=k8s`: the running and ready pods that match the selectors."""

import json
import os
import ssl
from typing import Any
from urllib.parse import quote

from registry.hooks import DiscoveryFailed
from registry.plugin_api import set_peer_rules

from .common import (
    TIMEOUT_S,
    ApiRefused,
    Arguments,
    fails_with,
    pages,
    unknown_arguments,
    validate_installed,
)

ARGUMENTS = ("kubeconfig", "namespace", "label_selector", "field_selector", "host_network")
PORT_ANNOTATION = "consul.hashicorp.com/auto-join-port"
TRUE = ("1", "t", "true")
FALSE = ("0", "f", "false")


def validate(arguments: Arguments) -> list[str]:
    validate_installed("k8s", "kubernetes", "kubernetes")
    if arguments.get("host_network", "false").lower() not in TRUE + FALSE:
        raise DiscoveryFailed("host_network must be true or false")
    return unknown_arguments(arguments, ARGUMENTS)


def discover(arguments: Arguments) -> list[str]:
    on_host = arguments.get("host_network", "").lower() in TRUE
    with fails_with("give kubeconfig, or run in a pod with a service account"):
        configuration = _configuration(arguments.get("kubeconfig"))
    with fails_with("check the network, the namespace, and the permission to list its pods"):
        pods = [pod for pod in _selected_pods(configuration, arguments) if _is_ready(pod)]
        addresses = [address for pod in pods if (address := _address(pod, on_host=on_host))]
    if pods and not addresses:
        raise DiscoveryFailed(f"no ready pod has an address and the port of its {PORT_ANNOTATION}")
    return addresses


def _configuration(path: str | None) -> Any:
    """Load the given kubeconfig, else the pod's service account, else the user's kubeconfig."""
    from kubernetes import client, config

    configuration = client.Configuration()
    if not path:
        try:
            config.load_incluster_config(configuration)
        except config.ConfigException:
            path = os.environ.get("KUBECONFIG") or "~/.kube/config"
    if path:
        _load_file(path, configuration)
    return configuration


def _load_file(path: str, configuration: Any) -> None:
    from kubernetes import config
    from yaml import YAMLError

    try:
        config.load_kube_config(path, client_configuration=configuration, persist_config=False)
    except YAMLError:  # hide the error's text, which may quote a token
        raise DiscoveryFailed(f"the kubeconfig {path} is not valid YAML; correct it") from None


def _selected_pods(configuration: Any, arguments: Arguments) -> list[Any]:
    """Return the pods that match the selectors.

    Without the `namespace` argument, "default" is searched first, because existing setups rely on
    that. If it has no matching pod, ready or not, all namespaces are searched, as Consul's manual
    says.
    """
    namespace = quote(arguments.get("namespace", "default"), safe="")
    try:
        pods = _list(configuration, f"/api/v1/namespaces/{namespace}/pods", arguments)
    except ApiRefused as error:
        if "namespace" in arguments or error.status not in (403, 404):
            raise
        pods = []
    if pods or "namespace" in arguments:
        return pods
    return _list(configuration, "/api/v1/pods", arguments)


def _list(configuration: Any, path: str, arguments: Arguments) -> list[Any]:
    from kubernetes.client.rest import RESTClientObject

    url = configuration.host.rstrip("/") + path
    headers = {each["key"]: each["value"] for each in configuration.auth_settings().values()}
    query = {
        "labelSelector": arguments.get("label_selector"),
        "fieldSelector": arguments.get("field_selector"),
        "limit": "500",
    }

    def read(token: str) -> Any:
        fields = {name: value for name, value in {**query, "continue": token}.items() if value}
        response = connections.request(
            "GET", url, fields=fields, headers=headers, timeout=TIMEOUT_S, retries=False
        )
        if response.status != 200:
            raise ApiRefused(response.status, response.data.decode(errors="replace"))
        return json.loads(response.data)

    with RESTClientObject(configuration).pool_manager as connections:
        connections.connection_pool_kw["ssl_context"] = _tls_context(connections.connection_pool_kw)
        found = pages(read, lambda page: page.get("metadata", {}).get("continue"))
        return [pod for page in found for pod in page.get("items") or ()]


def _tls_context(pool: dict[str, Any]) -> ssl.SSLContext:
    """Return the context that urllib3 would create for a pool, with the agent's rules for peers."""
    from urllib3.util import create_urllib3_context

    context = create_urllib3_context(cert_reqs=pool["cert_reqs"])
    if not (pool.get("ca_certs") or pool.get("ca_cert_data")):
        context.load_default_certs()
    return set_peer_rules(context)


def _is_ready(pod: Any) -> bool:
    status = pod.get("status", {})
    ready = (each["status"] for each in status.get("conditions") or () if each["type"] == "Ready")
    return status.get("phase") == "Running" and all(each == "True" for each in ready)


def _address(pod: Any, *, on_host: bool) -> str | None:
    """Return the pod's address, with the annotated port if any; None if either cannot be found."""
    host: str | None = pod["status"].get("hostIP" if on_host else "podIP")
    name = (pod.get("metadata", {}).get("annotations") or {}).get(PORT_ANNOTATION)
    if not host or not name:
        return host
    ports = {
        port.get("name"): port.get("hostPort" if on_host else "containerPort")
        for container in pod.get("spec", {}).get("containers", ())
        for port in container.get("ports", ())
    }
    if not (port := name if name.isdecimal() else ports.get(name)):
        return None
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
