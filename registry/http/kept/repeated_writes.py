"""Writes a key without parsing, if the packet differs from an answered one only in key and value.

As in `first_reads`, the earlier request is the model: it has passed all rules of the pipeline. Only
parsing, routing and the encoding of the response are skipped. The command takes the usual way to
the leader, which checks the token and asks the validators each time.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.http.api import ApiRequest, ApiResponse
from registry.http.kept.first_reads import MODELS_MAX, PLAIN_KEY
from registry.http.targets import with_origin
from registry.state.base import Command
from registry.state.kv import KvSet

#: The key; the headers before the length; the length; the rest of the head; the value.
#: Only the first length is tried: a head with many of them would take quadratic time.
_SPLIT: Final = re.compile(
    rb"PUT /v1/kv/(%b) (HTTP/1\.1\r\n(?>(?:[^\r\n]++\r\n)*?[Cc]ontent-[Ll]ength: ))(\d{1,4})"
    rb"(\r\n(?:[^\r\n]++\r\n)*+\r\n)(.*)" % PLAIN_KEY,
    re.DOTALL,
).fullmatch


class RepeatedWrite(msgspec.Struct, frozen=True):
    """A command, with the request and the finished response of its model."""

    key: bytes
    command: Command
    model: ApiRequest
    success: ApiResponse


class RepeatedWrites:
    """The models of one agent, by their client's address and their headers."""

    def __init__(self, value_bytes_max: int) -> None:
        self._value_bytes_max = value_bytes_max
        self.models: dict[tuple[str, bytes, bytes], RepeatedWrite] = {}

    def learn(self, packet: bytes, request: ApiRequest, success: ApiResponse) -> None:
        """Take a successful request as a model, if it wrote a key and had no parameters."""
        if (found := _SPLIT(packet)) and int(found[3]) == len(found[5]):
            if len(self.models) >= MODELS_MAX:
                del self.models[next(iter(self.models))]
            command = with_origin(request, KvSet(key=b"", value=b""))
            name = request.client[0], found[2], found[4]
            self.models[name] = RepeatedWrite(b"", command, request, success)

    def find(self, packet: bytes, address: str) -> RepeatedWrite | None:
        """Return the write in this packet, or None if it has to be parsed."""
        if not (found := _SPLIT(packet)):
            return None
        key, before, length, after, value = found.groups()
        known = self.models.get((address, before, after))
        if known is None or not int(length) == len(value) <= self._value_bytes_max:
            return None
        command = replace(known.command, key=key, value=value)
        return RepeatedWrite(key, command, known.model, known.success)
