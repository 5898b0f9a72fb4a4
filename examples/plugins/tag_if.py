"""A check type that gives its service a tag while a command succeeds.

With this file, `primary.db.service.consul` names the Redis server that is the primary now:

    {"service": {"name": "db", "port": 6379, "check": {"interval": "1s", "tag_if": {
        "tag": "primary", "args": ["sh", "-c", "redis-cli -p 6379 role | grep -qx master"]}}}}

The check passes with any exit status, because a replica is healthy too. So give the service a
second check for its health. The service must come from a file, which stays its owner.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from subprocess import DEVNULL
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


class Settings(msgspec.Struct):
    tag: str
    args: Annotated[list[str], msgspec.Meta(min_length=1)]


@dataclass(eq=False)
class TagCheck:
    settings: Settings
    service_id: str

    async def run(self) -> CheckResult:
        await started.wait()
        if has_tag := await succeeds(self.settings.args):
            tagging.add(self)
        else:
            tagging.discard(self)
        service = await api.agent.service(self.service_id)
        if service and has_tag != (self.settings.tag in (service.tags or ())):
            await api.agent.rerun_transforms(self.service_id)
        return CheckResult("passing", f"{self.settings.tag}: {'yes' if has_tag else 'no'}")

    def close(self) -> None:
        tagging.discard(self)


api: Api
started = asyncio.Event()
tagging: set[TagCheck] = set()  # the checks whose command succeeded last time


async def succeeds(args: list[str]) -> bool:
    process = await asyncio.create_subprocess_exec(*args, stdin=DEVNULL, stdout=DEVNULL)
    try:
        return await process.wait() == 0
    finally:
        with suppress(ProcessLookupError):
            process.kill()  # it still runs if the check has timed out


def create(settings: Settings, definition: CheckDefinition) -> TagCheck:
    return TagCheck(settings, definition.service_id)


def add_tags(definition: dict[str, Any], source: str) -> dict[str, Any]:
    service_id = definition.get("ID") or definition["Name"]
    tags = sorted(each.settings.tag for each in list(tagging) if each.service_id == service_id)
    return definition | {"Tags": [*definition.get("Tags", []), *tags]} if tags else definition


@hookimpl
def registry_check_types() -> list[CheckType[Settings]]:
    return [CheckType(key="tag_if", type_name="tag_if", settings=Settings, create=create)]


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
