"""Refuses a write to a key that ends in `.json` unless the value is valid JSON.

    registry agent -dev -plugin-dir examples/plugins
    registry kv put app/limits.json '{"rate": 10,}'

So a typing error reaches its author, and not every program that watches the key. Install it on
every server.
"""

from collections.abc import Sequence

import msgspec

from registry.hooks import KvValidator, KvWrite, WriteRefused, hookimpl


def validate(writes: Sequence[KvWrite]) -> None:
    for write in writes:
        if write.key.endswith(".json") and write.value is not None:  # None: a deletion
            try:
                msgspec.json.decode(write.value)
            except (ValueError, msgspec.DecodeError, RecursionError) as error:
                # Any other exception would refuse the write too, but without saying why.
                raise WriteRefused(f"{write.key} is not valid JSON: {error}") from None


@hookimpl
def registry_kv_validators() -> list[KvValidator]:
    return [KvValidator(name="json-values", validate=validate)]
