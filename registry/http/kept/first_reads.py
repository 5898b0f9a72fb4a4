"""Reads a key without parsing, if the packet differs from an answered one only in the key.

The earlier request is the *model*: it has passed all rules of the pipeline, and has the token and
the options. Only the plainest case is answered here, in less than half of the time. Everything
else, such as a missing key, a secret or a denial, takes the usual way.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

import msgspec

from registry.http.api import ApiRequest, ApiResponse
from registry.http.endpoints.kv import entry_response
from registry.http.formatting import LONG_BODY_BYTES
from registry.http.kept.table import KeptAnswer
from registry.server.reading.answer_source import AnswerSource
from registry.state.topics import kv_topic

KEY_PATTERN: Final = "/v1/kv/"

#: Such a key needs no decoding, and is never redirected.
PLAIN_KEY: Final = rb"(?:[\w-][\w.-]*+/?)++"

#: The key and the rest of a packet.
_SPLIT: Final = re.compile(rb"GET /v1/kv/(%b)([ ?].*)" % PLAIN_KEY, re.DOTALL).fullmatch

#: Each kind of client has its own headers, and each token too. The oldest model is dropped.
MODELS_MAX: Final = 256


class FirstReads:
    """The models of one agent, by the part of their packet that follows the key."""

    def __init__(self, finish: Callable[[ApiRequest, ApiResponse], object]) -> None:
        """`finish` gives a short response its final bytes."""
        self._finish = finish
        self._models: dict[bytes, tuple[ApiRequest, KeptAnswer]] = {}

    def learn(self, request: ApiRequest, kept: KeptAnswer) -> None:
        """Take the answered read of one key as a model."""
        found = _SPLIT(request.packet)
        if found and found[2] not in self._models and kept.options.mode != "consistent":
            if len(self._models) >= MODELS_MAX:
                del self._models[next(iter(self._models))]
            self._models[found[2]] = request, msgspec.structs.replace(kept, response=None)

    def read(self, source: AnswerSource, packet: bytes) -> KeptAnswer | None:
        """Return a new answer for the table, or None if the request has to be parsed."""
        if not (found := _SPLIT(packet)) or not (known := self._models.get(found[2])):
            return None
        key, (request, model) = found[1], known
        _, parameters, token, encoding = model.question
        result = source.read_key(key, model.options, token)
        if result is None or len(result.value.value) > LONG_BODY_BYTES // 2:
            return None
        response = entry_response(request, key, result)
        self._finish(request, response)
        response.headers.clear()
        return KeptAnswer(
            (KEY_PATTERN + key.decode(), parameters, token, encoding),
            model.options,
            (kv_topic(key),),
            source.rights_of(token),
            response=response,
            index=result.index,
            contact_ms=result.last_contact_ms,
            is_lock=bool(result.value.session),
            timer=model.timer,
        )
