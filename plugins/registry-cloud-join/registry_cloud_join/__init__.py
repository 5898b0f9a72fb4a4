"""Finds the agents to join in AWS, Azure, Google Cloud and Kubernetes.

Each provider is a module with `validate` and `discover`. A vendor's library is imported at the
first look-up, so agents that do not use it do not load it.
"""

from registry.hooks import DiscoveryProvider, hookimpl


@hookimpl
def registry_discovery_providers() -> list[DiscoveryProvider]:
    from . import aws, azure, gce, k8s  # lazy import: only joining by `provider=` needs them

    return [
        DiscoveryProvider(name=name, discover=module.discover, validate=module.validate)
        for name, module in {"aws": aws, "azure": azure, "gce": gce, "k8s": k8s}.items()
    ]
