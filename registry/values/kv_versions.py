"""The section `kv_versions` of the configuration. The leader writes it into the log."""

from msgspec import Struct

from registry.values.durations import HOUR

PREFIXES_MAX = 64


class KvVersions(Struct, frozen=True):
    #: The keys with these prefixes have versions; "" is all keys. The versions below a prefix that
    #: you remove are deleted.
    prefixes: tuple[str, ...] = ("config/",)
    #: The most versions of one key.
    versions_max: int = 100
    #: How long a version is kept after it was replaced.
    age_max_ns: int = 90 * 24 * HOUR
    #: The greatest size of all replaced versions. Beyond it, the oldest are deleted.
    bytes_max: int = 64 << 20
