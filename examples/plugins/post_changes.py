"""Posts each change of the keys below a prefix to a URL, in order and at least once.

    registry agent -dev -plugin-dir examples/plugins \\
        -hcl 'plugins { settings { post_changes { url = "http://127.0.0.1:9000/" } } }'

The body is a JSON list of changes, with values in base64. After a change of the kind "reset", all
keys follow. A receiver that has lost its data asks for that with the status 410. Install the plugin
on every server.
"""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Annotated

import msgspec

from registry.hooks import Change, ChangeSink, CursorLost, PluginContext, Secret, hookimpl
from registry.plugin_api import Rule


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    url: Annotated[str, Secret, msgspec.Meta(pattern="^https?://")]
    prefix: str = ""


async def deliver(context: PluginContext[Settings], changes: Sequence[Change]) -> None:
    # A sink sees all keys. It passes on only those that the plugin has declared.
    permissions = await context.api.permissions()
    wanted = [
        {
            "index": change.index,
            "sequence": change.sequence,
            "kind": change.kind,
            # JSON cannot hold the bytes of a key that are not UTF-8.
            "key": change.key.encode(errors="replace").decode(),
            "value": change.value and change.value["Value"],  # None: a deletion
        }
        for change in changes
        if change.kind == "reset" or permissions.allows("key", change.key, "read")
    ]
    if not wanted:
        return
    body = msgspec.json.encode(wanted)
    headers = {"Content-Type": "application/json"}
    response = await context.state.post(context.settings.url, content=body, headers=headers)
    if response.status_code == HTTPStatus.GONE:
        raise CursorLost("the receiver asks for all keys")
    if not response.is_success:  # the agent delivers the same changes again
        raise ConnectionError(f"the receiver answered {response.status_code}")


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions(settings: Settings) -> list[Rule]:
    return [Rule("key", "read", prefix=settings.prefix)]


@hookimpl
async def registry_start(context: PluginContext[Settings]) -> object:
    import httpx  # late: only agents with settings load it

    return httpx.AsyncClient()  # it becomes `context.state`


@hookimpl
async def registry_stop(context: PluginContext[Settings]) -> None:
    await context.state.aclose()


@hookimpl
def registry_change_sinks() -> list[ChangeSink]:
    return [ChangeSink(name="post-changes", deliver=deliver, kinds=frozenset({"kv"}))]
