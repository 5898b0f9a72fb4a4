"""Fast compression in the formats of zlib and gzip, for responses and snapshots.

It uses ISA-L, or zlib on a platform for which ISA-L has no wheel. The output depends on the library
and on the processor. So never use this module for bytes that all servers must compute alike.
"""

from importlib.util import find_spec
from typing import TYPE_CHECKING, Final

__all__ = ["BYTES_PER_MS", "LEVEL", "GzipFile", "fast_zlib"]

#: `BYTES_PER_MS` says roughly how much JSON the library compresses in a millisecond.
if TYPE_CHECKING or find_spec("isal") is None:  # both libraries have the same interface
    import zlib as fast_zlib
    from gzip import GzipFile

    BYTES_PER_MS = 32 * 1024
else:
    from isal import isal_zlib as fast_zlib
    from isal.igzip import GzipFile

    BYTES_PER_MS = 128 * 1024

#: At this level, ISA-L makes keys and values about as small as zlib does at level 3. Lists of
#: instances, which are very repetitive, come out up to 40 % larger.
LEVEL: Final = 2
