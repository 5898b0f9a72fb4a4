"""Makes a prepared release fit into one entry of the log, or refuses it.

Each object is compressed on its own, which gains little for thousands of small files. If a release
does not fit in that form, its large fields are compressed together. Its small objects are then
stored without compression, because two servers' zlib may compress the same bytes differently.
"""

import zlib
from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.features.appconfig.releases.applying import BULK_FIELDS, Prepared
from registry.features.appconfig.releases.uploads import PACKED_LIMIT, too_large
from registry.features.appconfig.store.objects import Stored
from registry.state.limits import USUAL_ENTRY_BYTES
from registry.values.fields.levels import need_of

_PACKING_LEVEL: Final = 7
#: The room in the entry for what is added later, such as the message and the author.
_PREPARED_BYTES_MAX: Final = USUAL_ENTRY_BYTES - (8 << 10)
#: An object up to this size gains more from its neighbours than from its own compression.
_SMALL_BYTES: Final = 4 << 10
#: The limit for the expanded objects, which all servers decompress while other writes wait.
_EXPANDED_BYTES_MAX: Final = 8 << 20


def fitted(prepared: Prepared, level: int, file_sizes: Mapping[str, int]) -> Prepared:
    """Return a form of the release that fits. Raises `InvalidInput` if there is none.

    `level` is the cluster's feature level, and `file_sizes` has the new files' bytes by path.
    """
    size_bytes = len(msgspec.msgpack.encode(prepared))
    # The check of an entry's level cannot look into the compressed fields.
    if size_bytes > _PREPARED_BYTES_MAX and level >= max(_PACKING_LEVEL, need_of(prepared).level):
        prepared = _packed(prepared)
        size_bytes = len(msgspec.msgpack.encode(prepared))
    if size_bytes > _PREPARED_BYTES_MAX:
        raise too_large(PACKED_LIMIT, file_sizes)
    return prepared


def _packed(prepared: Prepared) -> Prepared:
    objects = dict(prepared.objects)
    grown_bytes = 0
    for object_id, each in prepared.objects.items():
        if each.key or grown_bytes > _EXPANDED_BYTES_MAX:  # a secret is not compressed
            continue
        if len(raw := zlib.decompressobj().decompress(each.packed, _SMALL_BYTES)) < _SMALL_BYTES:
            objects[object_id] = Stored(zlib.compress(raw, level=0))
            grown_bytes += len(objects[object_id].packed) - len(each.packed)
    fields = {name: getattr(prepared, name) for name in BULK_FIELDS}
    bulk = replace(Prepared(**fields), objects=objects)
    return replace(
        prepared,
        **{name: getattr(Prepared(), name) for name in BULK_FIELDS},
        bulk=zlib.compress(msgspec.msgpack.encode(bulk)),
        size_bytes=prepared.size_bytes + grown_bytes,
    )
