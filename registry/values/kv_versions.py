"""The section `kv_versions` of the configuration. The leader writes it into the log."""

from msgspec import Struct

PREFIXES_MAX = 64


class KvVersions(Struct, frozen=True):
    """Which KV keys keep old versions, and for how long.

    An omitted setting keeps the cluster's value, so that a forgotten section deletes nothing.
    """

    #: Versions are kept for keys with these prefixes; "" matches all keys. Removing a prefix
    #: deletes its versions. Default: the cluster's current list, initially `["config/"]`.
    prefixes: tuple[str, ...] = ()
    #: The most versions of one key. Default: the cluster's current limit, initially 100.
    versions_max: int = 0
    #: How long a version is kept after it was replaced. Default: the cluster's current limit,
    #: initially 90 days.
    age_max_ns: int = 0
    #: The maximum total size of all replaced versions. Beyond it, the oldest are deleted. Default:
    #: the cluster's current limit, initially 64 MiB.
    bytes_max: int = 0
