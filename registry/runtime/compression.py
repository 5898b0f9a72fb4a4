"""Fast compression in the formats of zlib and gzip, for responses and snapshots.

The output of ISA-L depends on its version and on the processor. So never use this module for bytes
that all servers must compute alike.
"""

from typing import Final

from isal import isal_zlib as fast_zlib
from isal.igzip import GzipFile

__all__ = ["BYTES_PER_MS", "LEVEL", "GzipFile", "fast_zlib"]

#: Roughly how much JSON the library compresses in a millisecond.
BYTES_PER_MS: Final = 128 * 1024

#: At this level, ISA-L makes keys and values about as small as zlib does at level 3. Lists of
#: instances, which are very repetitive, come out up to 40 % larger.
LEVEL: Final = 2
