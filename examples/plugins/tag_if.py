"""A check type that gives its service a tag while a command succeeds.

With this file, `primary.db.service.consul` names the Redis server that is the primary now:

    {"service": {"name": "db", "port": 6379, "check": {"interval": "1s", "tag_if": {
        "tag": "primary", "args": ["sh", "-c", "redis-cli -p 6379 role | grep -qx master"]}}}}

The check passes with any exit status, because a replica is healthy too. So give the service a
second check for its health. The service must come from a file, which stays its owner.

With this plugin, `registry validate` runs the commands in the files too. So do not give the plugin
to a pipeline that validates pull requests: their authors could run any command there.
"""

import asyncio
import subprocess
from dataclasses import dataclass
from typing import Annotated, Any

import msgspec

from registry.hooks import (
    CheckDefinition,
    CheckResult,
    CheckType,
    PluginContext,
    ServiceTransform,
    hookimpl,
)
from registry.plugin_api import Api, Rule

api: Api
started = asyncio.Event()


class Settings(msgspec.Struct):
    tag: str
    args: Annotated[list[str], msgspec.Meta(min_length=1)]

    def applies(self) -> bool:
        try:  # a transform has 2 seconds
            return subprocess.run(self.args, capture_output=True, timeout=1.5).returncode == 0
        except subprocess.TimeoutExpired:
            return False


def add_tags(definition: dict[str, Any], source: str) -> dict[str, Any]:
    """Run the commands here too, so that the tag is right as soon as the agent starts."""
    if source != "file":  # only the tags of a file's service can follow the check
        return definition
    rules = (Settings(**it["tag_if"]) for it in definition.get("Checks", []) if "tag_if" in it)
    tags = [each.tag for each in rules if each.applies()]
    return definition | {"Tags": [*definition.get("Tags", []), *tags]} if tags else definition


@dataclass
class TagCheck:
    settings: Settings
    definition: CheckDefinition

    async def run(self) -> CheckResult:
        await started.wait()
        applies = await asyncio.to_thread(self.settings.applies)
        service = await api.agent.service(self.definition.service_id)
        if service and applies != (self.settings.tag in (service.tags or ())):
            await api.agent.rerun_transforms(service.id)
        return CheckResult("passing", f"{self.settings.tag}: {'yes' if applies else 'no'}")


@hookimpl
def registry_check_types() -> list[CheckType[Settings]]:
    return [CheckType(key="tag_if", type_name="tag_if", settings=Settings, create=TagCheck)]


@hookimpl
def registry_service_transforms() -> list[ServiceTransform]:
    return [ServiceTransform(name="tag_if", transform=add_tags)]


@hookimpl
def registry_permissions() -> list[Rule]:
    return [Rule("service", "write", prefix="")]


@hookimpl
async def registry_start(context: PluginContext) -> None:
    global api
    api = context.api
    started.set()
