"""Isolates discovery providers, and finds the one that a join string names."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace

from registry.hooks import DiscoveryFailed, DiscoveryProvider
from registry.plugins.record import PluginRecord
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
            "its plugin cloud-join is not installed, or is disabled; in the sources of the "
            f"registry, run: pip install './plugins/registry-cloud-join[{name}]'"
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
        call = partial(_texts, given.validate, arguments)
        result = record.call_now(hook, call, limit_s=VALIDATE_LIMIT_S)
        return [without_credentials(line, arguments) for line in _raised(result)]

    async def discover(arguments: Mapping[str, str]) -> list[str]:
        call = partial(_texts, given.discover, arguments)
        return _raised(await record.call(hook, call, limit_s=DISCOVER_LIMIT_S))

    return replace(given, validate=validate, discover=discover)


def _texts(function: Any, arguments: Mapping[str, str]) -> list[str] | DiscoveryFailed:
    """Call the plugin. Credentials are removed from its errors, which may quote requests."""
    try:
        result = function(dict(arguments)) or ()
        texts = list(result)
        if isinstance(result, str) or not all(isinstance(each, str) for each in texts):
            raise TypeError(f"returned {type(result).__name__}, expected a list of strings")
    except DiscoveryFailed as error:
        return DiscoveryFailed(without_credentials(str(error), arguments))
    except Exception as error:
        text = without_credentials(f"{type(error).__name__}: {error}", arguments)
        raise RuntimeError(text) from None
    return texts


def _raised(result: list[str] | DiscoveryFailed) -> list[str]:
    if isinstance(result, DiscoveryFailed):
        raise result
    return result
