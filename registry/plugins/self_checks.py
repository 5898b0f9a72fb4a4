"""Runs a plugin's self-check on that plugin's event loop."""

from msgspec.structs import replace

from registry.errors import PluginError
from registry.hooks import PluginContext, SelfCheck
from registry.plugins.record import PluginRecord
from registry.plugins.results import checked
from registry.values.findings import Finding


def isolate_self_check(given: SelfCheck, record: PluginRecord, hook: str) -> SelfCheck:
    """Wrap a self-check. It then raises only `RegistryError`. The caller sets the time limit."""

    async def run(agent: object) -> list[Finding]:
        context = await record.context_for_request()
        found: list[Finding] = await record.invoker.call(hook, in_plugin, context, limit_s=None)
        return found

    async def in_plugin(context: PluginContext) -> object:
        return checked(await given.run(context), list[Finding])

    return replace(given, run=run)


def missing_self_check(plugin: str, hook: str) -> SelfCheck:
    async def run(agent: object) -> list[Finding]:
        raise PluginError(plugin, hook, "it returned no checks")

    return SelfCheck(name=plugin, run=run)
