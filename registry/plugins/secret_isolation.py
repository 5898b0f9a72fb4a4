"""Wraps the key services of plugins, so that their failures cannot harm the agent.

If `wrap` fails, only the exception's type is reported, because its text may quote the data key.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from msgspec.structs import replace

from registry.hooks import KeyService
from registry.plugins.record import PluginRecord

#: Time limit for wrapping or unwrapping one data key, because a client is waiting.
KEY_LIMIT_S = 5.0


def _without_error_text(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function so that its failures show only the exception's type."""

    @contextmanager
    def hiding() -> Iterator[None]:
        try:
            yield
        except Exception as error:
            name = type(error).__name__
            raise RuntimeError(f"{name} (its text is hidden: it may quote a secret)") from None

    async def finish(coroutine: Awaitable[Any]) -> Any:
        with hiding():
            return await coroutine

    def call(*arguments: Any) -> Any:
        with hiding():
            result = function(*arguments)
        return finish(result) if inspect.iscoroutine(result) else result

    return call


def isolate_key_service(service: KeyService, record: PluginRecord, hook: str) -> KeyService:
    call = partial(record.call_isolated, hook, limit_s=KEY_LIMIT_S, result_error=_key_error)
    wrap = _without_error_text(service.wrap)
    return replace(
        service,
        wrap=partial(call, wrap, name=f"{service.name}.wrap"),
        unwrap=partial(call, service.unwrap, name=f"{service.name}.unwrap"),
    )


def _key_error(given: object) -> str | None:
    return None if type(given) is bytes else f"returned {type(given).__name__}, expected bytes"
