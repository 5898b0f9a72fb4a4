"""Isolates discovery providers, and finds the one that a join string names."""

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace

from registry.hooks import DiscoveryFailed, DiscoveryProvider
from registry.plugins.record import PluginRecord
from registry.plugins.results import checked
from registry.values.text.discovery import without_credentials

#: Time limit for one look-up, which may need several requests to a cloud.
DISCOVER_LIMIT_S = 60.0
VALIDATE_LIMIT_S = 10.0

#: The providers of the plugin cloud-join. An error for these names says how to install it.
_PACKAGED = ("aws", "azure", "gce", "k8s")


def provider_named(name: str, providers: Iterable[DiscoveryProvider]) -> DiscoveryProvider:
    """Return the provider. Raises `DiscoveryFailed` with the remedy if there is none."""
    for provider in providers:
        if provider.name == name:
            return provider
    if name in _PACKAGED:
        raise DiscoveryFailed(
            "its plugin cloud-join is not installed, or is disabled; add it to a new build of "
            f"the registry, as with make archive WITH='./plugins/registry-cloud-join[{name}]' "
            "(`registry docs install` also has the steps for pipx and pip)"
        )
    raise DiscoveryFailed(
        f"no plugin has it (registry-cloud-join has {', '.join(_PACKAGED)}); give addresses or a "
        'DNS name, or write a provider: see "Finding agents to join" in '
        "`registry docs plugin-recipes`"
    )


def isolate_provider(
    given: DiscoveryProvider, record: PluginRecord, hook: str
) -> DiscoveryProvider:
    """Wrap a discovery provider, and make its `discover` async.

    `validate` and `discover` then return lists of strings, or raise `DiscoveryFailed` or a
    `RegistryError`. Credentials in the arguments are removed from error messages.
    """

    def validate(arguments: Mapping[str, str]) -> list[str]:
        redact = partial(without_credentials, arguments=arguments)
        call = partial(_texts, given.validate, arguments)
        warnings = record.invoker.call_now(
            hook, call, limit_s=VALIDATE_LIMIT_S, allowed_errors=(DiscoveryFailed,), redact=redact
        )
        return [*map(redact, warnings)]

    async def discover(arguments: Mapping[str, str]) -> list[str]:
        redact = partial(without_credentials, arguments=arguments)
        call = partial(_texts, given.discover, arguments)
        addresses: list[str] = await record.invoker.call(
            hook, call, limit_s=DISCOVER_LIMIT_S, allowed_errors=(DiscoveryFailed,), redact=redact
        )
        return addresses

    return replace(given, validate=validate, discover=discover)


def _texts(function: Any, arguments: Mapping[str, str]) -> list[str]:
    try:
        texts: list[str] = checked(function(dict(arguments)) or (), list[str])
    except DiscoveryFailed as error:  # its text may quote a request
        raise DiscoveryFailed(without_credentials(str(error), arguments)) from None
    return texts
