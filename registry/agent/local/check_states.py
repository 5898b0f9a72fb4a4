"""Stores the states of all checks, so that a restart of the agent changes none of them.

After an announced restart, the checks continue their schedule. After any other start they run at
once, because the services may have died together with the agent.

The file `check-states` has one line of JSON for each change; the last line of a check counts. Lines
are not synced: the system's cache outlives the process, and after a reboot no state is trusted.
"""

import asyncio
import logging
import time
import zlib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from registry.agent.checks.scheduler import period_s
from registry.agent.clock import Clock, Wakeup
from registry.agent.records import CheckProgress, LocalCheck
from registry.runtime.private_files import (
    make_private_directory,
    open_private,
    replace_private_file,
)
from registry.runtime.tasks import wait_despite_cancellation
from registry.values.catalog import CRITICAL
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")

#: A stored state is trusted until the check's next run is overdue by this time.
OVERDUE_S_MAX = 60.0
#: After an announced restart, an application gets a new TTL, or this time if that is shorter, to
#: send its next heartbeat.
REPORT_S_MAX = 30.0
#: How many restarts in a row may extend a TTL. Without a limit, an agent in a restart loop would
#: keep a dead service healthy.
EXTENSIONS_MAX = 2
#: Check results that change neither the status nor a success or failure count are written to disk
#: in batches, at this interval.
WRITE_INTERVAL_S = 1.0
#: The file is rewritten when it has doubled, and is at least this long.
REWRITE_BYTES_MIN = 256 * 1024

#: A stored status that means "take it from the catalog", for checks taken over from Consul.
IN_CATALOG = "in-catalog"

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


class CheckState(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of one check, with times in seconds since 1970. An empty status marks a removal."""

    check_id: str
    status: str = ""
    output: str = ""
    has_expired: bool | None = None
    boot_id: str = ""
    probe: int | None = None
    saved_at: float = 0.0
    trusted_until: float = 0.0
    ran_at: float | None = None
    critical_since: float | None = None
    successes: int = 0
    failures: int = 0
    extensions: int = 0
    #: When `restart_grace` ends, if the agent has announced a restart.
    returns_by: float = 0.0


_encode = msgspec.json.Encoder().encode


def boot_id() -> str:
    """Return a text that changes when the host reboots."""
    try:
        return _BOOT_ID.read_text().strip()
    # Outside Linux, use the boot time in minutes. If it rounds differently next time, the only harm
    # is that the stored states are discarded.
    except OSError:
        return str(round((time.time() - time.monotonic()) / 60))


def store_states(data_dir: Path, states: list[CheckState]) -> None:
    """Replace all stored check states, marking them as written in this boot of the host.

    Call it before the agent runs. It blocks.
    """
    boot = boot_id()
    file = _StateFile(data_dir)
    file.write([msgspec.structs.replace(each, boot_id=boot) for each in states])


class CheckStates:
    """The stored states of `checks`. Call `load` first. Without a directory nothing is stored."""

    def __init__(
        self, data_dir: Path | None, checks: Mapping[str, LocalCheck], clock: Clock
    ) -> None:
        self._file = None if data_dir is None else _StateFile(data_dir)
        self._checks = checks
        self._clock = clock
        self._boot_id = ""
        self._returns_by = 0.0
        self._changed: set[str] = set()
        self._has_changes = asyncio.Event()
        self._is_urgent = Wakeup(clock)

    async def load(self) -> dict[str, CheckState]:
        """Return the stored states by id. Damaged ones are skipped."""
        if self._file is None:
            return {}
        self._boot_id, states = await asyncio.to_thread(self._file.read)
        return states

    def restore(self, check: LocalCheck, state: CheckState) -> None:
        """Restore a check's state. If it is too old or predates a reboot, the check is critical."""
        if state.status == IN_CATALOG:
            check.awaits_state = state.boot_id == self._boot_id
            return
        wall = self._clock.wall()
        now = self._clock.monotonic()
        is_same_probe = state.probe == check.probe
        # The state of an unchanged TTL check is never too old, because its TTL expires it anyway.
        is_recent = wall <= state.trusted_until or (is_same_probe and check.definition.ttl_ns)
        if state.boot_id != self._boot_id or state.saved_at > wall + 1 or not is_recent:
            check.status = CRITICAL
            return
        check.status = state.status
        check.output = state.output
        check.has_expired = state.has_expired
        if state.critical_since is not None:
            check.critical_since = state.critical_since - wall + now
        if is_same_probe:
            ran_at = None if state.ran_at is None else state.ran_at - wall + now
            check.progress = CheckProgress(
                ran_at, state.successes, state.failures, state.extensions
            )
            was_announced = wall <= state.returns_by
            if check.definition.interval_ns and not was_announced:
                _verify_now(check, now)
            elif check.definition.ttl_ns and was_announced and state.status != CRITICAL:
                _extend_ttl(check, now)

    def expect_restart(self, grace_s: float) -> None:
        """Keep the stored states valid for `grace_s`: no results arrive during a restart."""
        self._returns_by = self._clock.wall() + grace_s
        for check_id in self._checks:
            self.note(check_id)

    def note(self, check_id: str, *, is_urgent: bool = True) -> None:
        """Store the check's state or removal soon, without waiting."""
        if self._file is not None:
            self._changed.add(check_id)
            self._has_changes.set()
            if is_urgent:
                self._is_urgent.set()

    async def run(self) -> None:
        """Write changes until cancelled."""
        while True:
            await self._has_changes.wait()
            await self._is_urgent.wait(WRITE_INTERVAL_S)
            await self.flush()

    async def flush(self) -> None:
        self._has_changes.clear()
        changed, self._changed = self._changed, set()
        if self._file is not None and changed:
            try:
                states = [self._state_of(check_id) for check_id in changed]
                work = asyncio.get_running_loop().run_in_executor(None, self._file.write, states)
                await wait_despite_cancellation(work)
            except Exception:
                self._changed |= changed  # for the restart of `run`
                self._has_changes.set()
                raise

    def _state_of(self, check_id: str) -> CheckState:
        if (check := self._checks.get(check_id)) is None:
            return CheckState(check_id=check_id)
        wall = self._clock.wall()
        progress = check.progress
        since = check.critical_since
        offset = wall - self._clock.monotonic()
        ran_at = None if progress.ran_at is None else progress.ran_at + offset
        due = wall if ran_at is None else ran_at + period_s(check.definition)
        return CheckState(
            check_id=check_id,
            status=IN_CATALOG if check.awaits_state else check.status,
            output=check.output,
            has_expired=check.has_expired,
            boot_id=self._boot_id,
            probe=check.probe,
            saved_at=wall,
            # In an announced restart, trust the state only until `restart_grace` ends. The instance
            # then drops out of discovery, and only a new result may bring it back.
            trusted_until=self._returns_by or due + OVERDUE_S_MAX,
            returns_by=self._returns_by,
            ran_at=ran_at,
            critical_since=None if since is None else since + offset,
            successes=progress.successes,
            failures=progress.failures,
            extensions=progress.extensions,
        )


def _verify_now(check: LocalCheck, now: float) -> None:
    """Make the check due, and let its first failure count whatever its thresholds say."""
    progress = check.progress
    overdue_at = now - period_s(check.definition)
    if progress.ran_at is not None:
        progress.ran_at = min(progress.ran_at, overdue_at)
        progress.failures = check.definition.failures_before_critical


def _extend_ttl(check: LocalCheck, now: float) -> None:
    progress = check.progress
    began = now - max(0.0, check.definition.ttl_ns / SECOND - REPORT_S_MAX)
    if (
        progress.ran_at is not None
        and progress.ran_at < began
        and progress.extensions < EXTENSIONS_MAX
    ):
        progress.ran_at = began
        progress.extensions += 1


class _StateFile:
    """The file `check-states`, with a checksum on each line. Blocking, and not thread-safe."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / "check-states"
        self._lines: dict[str, bytes] = {}
        self._room_bytes = 0  # bytes that may be appended before the next rewrite
        self._has_failed = False

    def read(self) -> tuple[str, dict[str, CheckState]]:
        """Return the id of this boot, and the states."""
        boot = boot_id()
        states = {}
        with suppress(OSError):
            for line in self._path.read_bytes().splitlines():
                with suppress(ValueError):
                    if line[:9] == _checksum(line[9:]):
                        state = msgspec.json.decode(line[9:], type=CheckState)
                        states[state.check_id] = state
        return boot, {check_id: state for check_id, state in states.items() if state.status}

    def write(self, states: list[CheckState]) -> None:
        """Store changes. After an error, the file is removed: it would have outdated states."""
        lines = [_checksum(raw) + raw + b"\n" for raw in map(_encode, states)]
        for state, line in zip(states, lines, strict=True):
            if state.status:
                self._lines[state.check_id] = line
            else:
                self._lines.pop(state.check_id, None)
        self._room_bytes -= sum(map(len, lines))
        try:
            if self._room_bytes <= 0:
                self._rewrite()
            else:
                with open(self._path, "ab", opener=open_private) as file:
                    file.writelines(lines)
            self._has_failed = False
        except OSError as error:
            if not self._has_failed:
                logger.error("cannot store the states of checks: error=%s", error)
            self._has_failed = True
            self._room_bytes = 0
            with suppress(OSError):
                self._path.unlink()

    def _rewrite(self) -> None:
        content = b"".join(self._lines.values())
        make_private_directory(self._path.parent)
        replace_private_file(self._path, content)
        self._room_bytes = max(len(content), REWRITE_BYTES_MIN)


def _checksum(raw: bytes) -> bytes:
    return b"%08x " % zlib.crc32(raw)
