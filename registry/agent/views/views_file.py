"""The file `views`, from which a client agent answers if it restarts during an outage.

It is only a cache: if it cannot be read or written, the agent just logs a warning. To keep
credentials off the disk, it has digests in place of tokens, and omits the output and definition of
checks.
"""

import logging
import math
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import msgpack
from msgspec.structs import replace

from registry.acl.filtered_results import Filtered
from registry.errors import RegistryError
from registry.runtime.background import Throttle
from registry.runtime.checksummed_files import checksum
from registry.runtime.private_files import replace_private_file, sync_directory
from registry.server.views.messages import VIEWS_MAX, TokenTerms
from registry.server.views.rows import row_decoder, rows_of, value_of
from registry.state.acl.grants import Grant
from registry.state.acl.grants import token_digest as token_digest
from registry.state.base import Query, ReadResult
from registry.state.catalog.health import InstanceSelection
from registry.state.machine import decode_query, encode_query
from registry.values.catalog import Adjustment, Check, CheckSpec, InstanceHealth

logger = logging.getLogger("registry.agent.client")

FILE_NAME: Final = "views"
BYTES_MAX: Final = 8 << 20
#: Stored views older than this are ignored: by then their addresses may belong to other programs.
AGE_S_MAX: Final = 24 * 3600.0
#: If the clock was set back by more than this, stored views are ignored, as their age is unknown.
CLOCK_STEP_S: Final = 60.0
_FORMAT: Final = b"views 1\n"


class Known(NamedTuple):
    """A stored query result, from which a view can start during an outage."""

    query: Query
    result: ReadResult
    terms: TokenTerms
    position: int
    current_at_s: float  # on the monotonic clock
    size: int  # bytes of the encoded rows
    used_at_s: float = -math.inf  # monotonic time; not stored in the file


class StoredViews(msgspec.Struct):
    """The content of the file. Tokens are named by `token_digest`."""

    position: int = 0
    #: By token, and then by encoded query.
    views: dict[bytes, dict[bytes, Known]] = {}
    #: The permissions of each token, with the time at which they were last confirmed.
    grants: dict[bytes, tuple[Grant, float]] = {}
    #: Drains and weights of the agent's services, so that `/v1/agent/health/service` still reports
    #: them.
    adjustments: dict[str, Adjustment] = {}
    #: The DNS and default tokens, whose views get room in the file first. The list is not stored.
    reserved: list[bytes] = []


class _View(msgspec.Struct, array_like=True):
    token: bytes
    query: bytes
    index: int
    filtered: Filtered
    terms: TokenTerms
    position: int
    age_s: float
    rows: list[bytes]


class _Grant(msgspec.Struct, array_like=True):
    token: bytes
    grant: Grant
    age_s: float


class _File(msgspec.Struct):
    owner: str
    written_at_s: float  # since 1970
    position: int
    grants: list[bytes]
    views: list[bytes]
    adjustments: dict[str, Adjustment] = {}


class ViewFile:
    """Reads and writes the file `views`. The methods block.

    `owner` names the cluster, datacenter and ACL default policy. A file with another owner is
    ignored.
    """

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / FILE_NAME
        self._has_failed = False

    def read(self, owner: str, throttle: Throttle) -> StoredViews:
        try:
            return _decode(self._path.read_bytes(), owner, throttle)
        except FileNotFoundError:
            pass
        except (OSError, ValueError, msgspec.MsgspecError) as error:
            logger.warning("stored views are ignored: file=%s error=%s", self._path, error)
        return StoredViews()

    def write(self, owner: str, stored: StoredViews, throttle: Throttle) -> int:
        """Replace the file, and return its size."""
        content = _encode(stored, owner, throttle)
        try:
            replace_private_file(self._path, content)
            sync_directory(self._path.parent)
        except OSError as error:
            if not self._has_failed:
                logger.warning("cannot store views: file=%s error=%s", self._path, error)
            self._has_failed = True
            with suppress(OSError):
                self._path.unlink()  # the old file may have the views of a revoked token
        else:
            self._has_failed = False
        return len(content)


def _encode(stored: StoredViews, owner: str, throttle: Throttle) -> bytes:
    now_s = time.monotonic()
    wall_s = time.time()
    grants = (_Grant(token, it, now_s - at_s) for token, (it, at_s) in stored.grants.items())
    views = (_record(token, known, now_s, throttle) for token, known in _by_priority(stored))
    fitting = _fitting(grants, BYTES_MAX // 8, throttle), _fitting(views, BYTES_MAX, throttle)
    body = msgpack.encode(_File(owner, wall_s, stored.position, *fitting, stored.adjustments))
    return _FORMAT + checksum(body) + body


def _by_priority(stored: StoredViews) -> Iterator[tuple[bytes, Known]]:
    """Order views for the file: reserved first, then by most recent use, and empty results last."""
    views = [(token, it) for token, of_token in stored.views.items() for it in of_token.values()]
    ranked = []
    reserve = BYTES_MAX // 2
    for token, known in sorted(views, key=lambda each: -each[1].used_at_s):
        cost = max(known.size, BYTES_MAX // VIEWS_MAX)
        if is_in_reserve := token in stored.reserved and cost <= reserve:
            reserve -= cost
        ranked.append(((not known.result.value, not is_in_reserve), token, known))
    ranked.sort(key=lambda each: each[0])
    return (each[1:] for each in ranked[:VIEWS_MAX])


def _fitting(records: Iterable[object], room: int, throttle: Throttle) -> list[bytes]:
    fitting = []
    for raw in map(msgpack.encode, throttle.through(records, items_per_look=1)):
        if len(raw) <= room:
            room -= len(raw)
            fitting.append(raw)
    return fitting


def _record(token: bytes, known: Known, now_s: float, throttle: Throttle) -> _View:
    query, result, terms, position, at_s, *_ = known
    rows = [msgpack.encode(_redacted(row)) for row in throttle.through(rows_of(result.value))]
    raw = encode_query(query)
    return _View(token, raw, result.index, result.filtered, terms, position, now_s - at_s, rows)


def _redacted(row: Any) -> Any:
    if isinstance(row, InstanceSelection):
        return row.among(list(map(_redacted, row.selected())))
    if type(row) is InstanceHealth:
        return replace(row, checks=list(map(_redacted, row.checks)))
    return replace(row, output="", definition=CheckSpec()) if type(row) is Check else row


def _decode(content: bytes, owner: str, throttle: Throttle) -> StoredViews:
    body = content[len(_FORMAT + checksum(b"")) :]
    if not content.startswith(_FORMAT + checksum(body)):
        raise ValueError("the file is corrupt, or from another version")
    file = msgpack.decode(body, type=_File)
    if file.owner != owner:
        raise ValueError("they are from another cluster, or different ACL settings")
    if (passed_s := time.time() - file.written_at_s) < -CLOCK_STEP_S:
        raise ValueError("the clock was set back, so their age is unknown")
    stored = StoredViews(file.position)
    written_at_s = time.monotonic() - max(0, passed_s)
    stored.adjustments = file.adjustments
    for raw in throttle.through(file.grants):
        grant = msgpack.decode(raw, type=_Grant)
        if grant.age_s + passed_s <= AGE_S_MAX:
            stored.grants[grant.token] = grant.grant, written_at_s - grant.age_s
    for raw in throttle.through(file.views, items_per_look=1):
        view = msgpack.decode(raw, type=_View)
        if view.age_s + passed_s <= AGE_S_MAX:
            # skip a query that this version cannot decode
            with suppress(RegistryError, msgspec.MsgspecError):
                known = _known(view, written_at_s, throttle)
                stored.views.setdefault(view.token, {})[view.query] = known
    return stored


def _known(view: _View, written_at_s: float, throttle: Throttle) -> Known:
    query = decode_query(view.query)
    rows = list(map(row_decoder(type(query)), throttle.through(view.rows)))
    value = value_of(type(query), rows)
    size = sum(map(len, view.rows))
    result = ReadResult(index=view.index, value=value, mode="stale", filtered=view.filtered)
    return Known(query, result, view.terms, view.position, written_at_s - view.age_s, size)
