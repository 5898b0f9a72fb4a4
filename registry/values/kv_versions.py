"""The section `kv_versions` of the configuration. The leader writes it into the log."""

from msgspec import Struct

PREFIXES_MAX = 64


class KvVersions(Struct, frozen=True):
    """Which KV keys keep old versions, and for how long.

    An omitted setting keeps the cluster's value, so that a forgotten section deletes nothing.
    """

    #: The keys with these prefixes have versions; "" is all keys. The versions below a prefix that
    #: you remove are deleted. Empty: the cluster keeps its list, at first `["config/"]`.
    prefixes: tuple[str, ...] = ()
    #: The most versions of one key. 0: the cluster keeps its limit, at first 100.
    versions_max: int = 0
    #: How long a version is kept after it was replaced. 0: the cluster keeps its limit, at
    #: first 90 days.
    age_max_ns: int = 0
    #: The greatest size of all replaced versions. Beyond it, the oldest are deleted. 0: the
    #: cluster keeps its limit, at first 64 MiB.
    bytes_max: int = 0
