"""Wraps the key services of plugins, so that their failures cannot harm the agent.

If `wrap` fails, only the exception's type is reported, because its text may quote the data key.
"""

from functools import partial

from msgspec.structs import replace

from registry.hooks import KeyService
from registry.plugins.invoker import hidden
from registry.plugins.record import PluginRecord
from registry.plugins.results import returning

#: Time limit for wrapping or unwrapping one data key, because a client is waiting.
KEY_LIMIT_S = 5.0


def isolate_key_service(service: KeyService, record: PluginRecord, hook: str) -> KeyService:
    call = partial(record.invoker.call_isolated, hook, limit_s=KEY_LIMIT_S)
    return replace(
        service,
        wrap=partial(
            call, returning(bytes, service.wrap), name=f"{service.name}.wrap", redact=hidden
        ),
        unwrap=partial(call, returning(bytes, service.unwrap), name=f"{service.name}.unwrap"),
    )
