"""The plugin's side of its calls between agents: encodes the messages, and runs the handler.

`registry.agent.plugin_calls` sends them, and checks the caller's permissions.
"""

from functools import partial
from typing import Any

import msgspec
from msgspec.structs import asdict

from registry.errors import PermissionDenied, Rejected, TooLarge, Unavailable
from registry.hooks import CallHandler, PluginContext
from registry.plugins.record import PluginRecord
from registry.runtime.map_keys import validate_map_keys

#: The largest request and the largest response, as MessagePack.
MESSAGE_BYTES_MAX = 256 << 10

#: Time limit for a handler.
ANSWER_LIMIT_S = 10.0


def encode_message(value: object) -> bytes:
    """Encode a value as MessagePack. Raises `TooLarge`, or `TypeError` for an unsupported type."""
    return _bounded(msgspec.msgpack.encode(value))


def decode_message(message: bytes, kind: Any, *, is_request: bool = False) -> Any:
    """Decode MessagePack as the type `kind`. Raises `TooLarge`, or `Rejected` if it is invalid."""
    _bounded(message)
    try:
        if is_request:  # a response comes from the plugin itself
            validate_map_keys(message)
        return msgspec.msgpack.decode(message, type=kind)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise Rejected(f"the message of a plugin's call is invalid: {error}") from error


def _bounded(message: bytes) -> bytes:
    if len(message) > MESSAGE_BYTES_MAX:
        raise TooLarge(f"the message of a plugin's call has more than {MESSAGE_BYTES_MAX} bytes")
    return message


class IsolatedCallHandler(CallHandler, frozen=True, kw_only=True):
    """A plugin's call handler, wrapped so that `handle` runs it in the plugin's threads."""

    record: PluginRecord
    hook: str

    async def handle(self, request: bytes, node: str) -> bytes:
        """Return the response. Raises `Rejected`, `PluginError`, `Overloaded`, `Unavailable`."""
        if (context := self.record.context) is None:
            raise Unavailable(f"plugin {self.record.name} is not started on the server")
        call = partial(self._answer, context, request, node)
        try:
            response: bytes = await self.record.invoker.call_for_client(
                self.hook, call, limit_s=ANSWER_LIMIT_S, allowed_errors=(Rejected,)
            )
        except PermissionDenied as error:  # the plugin lacks the permission, not its caller
            raise self.record.failed(self.hook, error) from error
        return response

    async def _answer(self, context: PluginContext, message: bytes, node: str) -> bytes:
        request = decode_message(message, self.request, is_request=True)
        try:
            response = await self.answer(context, request, node)
        except PermissionDenied:
            raise
        except Rejected as error:  # a subclass such as `NotFound` would mislead the caller
            raise Rejected(str(error)) from error
        try:
            encoded = encode_message(response)
            decode_message(encoded, self.response)
        except Rejected as error:
            raise ValueError(f"wrong response: {error}") from error
        return encoded


def isolate_call_handler(
    given: CallHandler, record: PluginRecord, hook: str
) -> IsolatedCallHandler:
    return IsolatedCallHandler(**asdict(given), record=record, hook=hook)
