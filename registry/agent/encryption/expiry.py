"""Warns before the agent's certificate or that of its authority expires.

The warning goes to the log and into the agent's gossip tags, where the web UI and `ok-to-stop` find
it. The files are read when the TLS contexts read them: a new file counts only after a reload.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from registry.agent.clock import Clock, Wakeup
from registry.agent.telemetry.metrics import Metrics
from registry.config.tls import (
    LISTENERS,
    Listener,
    authority_files,
    issued_file,
    listeners,
    uses_issued,
)
from registry.config.values import AgentConfig
from registry.values.encryption.certificate_expiry import DAY_S, EXPIRY_TAGS, Expiry

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

logger = logging.getLogger("registry.agent")

WARNING_S = 30 * DAY_S

#: An `auto_encrypt` certificate causes a warning when only this share of its lifetime is left.
#: Normally it is renewed when a third is left.
ISSUED_WARNING_PART = 1 / 4

#: A warning is repeated after half of the remaining time, within these limits. The upper limit also
#: bounds how late a warning comes after the wall clock was changed.
REPEAT_S_MIN, REPEAT_S_MAX = 10, DAY_S
EXPIRED_REPEAT_S = 600

_REPLACE = "run `registry rotate certificates -dir=DIR`, or replace the file and reload the agent"
_NOT_RENEWED = "auto_encrypt has not renewed it: check the servers and the agent token"


class WatchedCertificate(NamedTuple):
    expiry: Expiry
    file: Path
    warning_s: float = WARNING_S
    remedy: str = _REPLACE


def read_certificates(config: AgentConfig) -> list[WatchedCertificate]:
    """Return the certificate and the authority that expire first, among all listeners. Blocks."""
    first: dict[bool, WatchedCertificate] = {}
    in_use = (name for name in LISTENERS if name != "https" or config.listen_addresses(name))
    found = [each for name in in_use for each in _certificates_of(config, name)]
    # Sort by when the warning starts. Sorted by expiry, the short-lived certificate of
    # `auto_encrypt` would always hide the others.
    for each in sorted(found, key=lambda each: each.expiry.at_s - each.warning_s):
        first.setdefault(each.expiry.is_authority, each)
    return [first[kind] for kind in sorted(first)]


def _certificates_of(config: AgentConfig, listener: Listener) -> list[WatchedCertificate]:
    """Return a listener's certificate, if any, and the first of its authorities to expire.

    Only authorities that the agent depends on count, not others in the same files.
    """
    from registry.runtime.certificates import chain_of, lifetime_of, read_certificate_files

    settings = getattr(config.tls, listener)
    is_issued = uses_issued(config, listener)
    own_file = issued_file(config) if is_issued else Path(settings.cert_file)
    own = read_certificate_files([own_file])
    trusted: dict[Certificate, Path] = {}
    for place in (settings.ca_file, settings.ca_path):
        with suppress(OSError):  # TLS has just loaded these files; a reload will report errors
            trusted |= read_certificate_files(authority_files(place))
    found = []
    authorities = []
    if own:
        leaf, *authorities = chain_of(next(iter(own)), [*own, *trusted])
        from_s, until_s = lifetime_of(leaf)
        watched = WatchedCertificate(Expiry(config.node_name, False, until_s), own_file)
        if is_issued:
            warning_s = (until_s - from_s) * ISSUED_WARNING_PART
            watched = watched._replace(warning_s=warning_s, remedy=_NOT_RENEWED)
        found.append(watched)
    if trusted and trusted.keys().isdisjoint(authorities):
        # We do not know which authority has signed the servers' certificates, so take the last to
        # expire. The servers warn about their own authority.
        authorities.append(max(trusted, key=lambda each: lifetime_of(each)[1]))
    if authorities:
        first = min(authorities, key=lambda each: lifetime_of(each)[1])
        expiry = Expiry(config.node_name, True, lifetime_of(first)[1])
        found.append(WatchedCertificate(expiry, (own | trusted)[first]))
    return found


class ExpiryWarnings:
    """Warns before certificates expire. It calls `announce` with new values for `EXPIRY_TAGS`."""

    def __init__(
        self,
        config: Callable[[], AgentConfig],
        announce: Callable[[Mapping[str, str]], None],
        metrics: Metrics,
        clock: Clock,
    ) -> None:
        self._config = config
        self._announce = announce
        self._clock = clock
        self._reloaded = Wakeup(clock)
        self._watched: list[WatchedCertificate] = []
        self._tags: dict[str, str] = {}
        self._gauges: set[str] = set()
        metrics.collectors.append(self._set_gauges)

    def reloaded(self) -> None:
        """Check the certificates again, because the agent has reloaded their files."""
        self._reloaded.set()

    async def run(self) -> None:
        """Warn until cancelled."""
        while True:
            config = self._config()
            if any(each.cert_file or each.has_authority for _, each in listeners(config)):
                self._watched = await asyncio.to_thread(read_certificates, config)
            else:
                self._watched = []
            while not await self._reloaded.wait(self._warn()):
                pass

    def _warn(self) -> float | None:
        """Log the warnings that are due. Returns the seconds until the next call, or None if there
        is no certificate.
        """
        now_s = self._clock.wall()
        tags = {}
        pauses = []
        for expiry, file, warning_s, remedy in self._watched:
            left_s = expiry.at_s - now_s
            if left_s > warning_s:
                pauses.append(min(left_s - warning_s, REPEAT_S_MAX))
                continue
            tags[EXPIRY_TAGS[expiry.is_authority]] = str(max(0, expiry.at_s))
            level = logging.WARNING if left_s > 0 else logging.ERROR
            logger.log(level, "%s; %s: file=%s", expiry.describe(now_s), remedy, file)
            repeat_s = min(max(left_s / 2, REPEAT_S_MIN), REPEAT_S_MAX, left_s)
            pauses.append(repeat_s if left_s > 0 else EXPIRED_REPEAT_S)
        if tags != self._tags:
            if not tags:
                logger.info("this agent's certificates are no longer about to expire")
            self._tags = tags
            self._announce(tags)
        return min(pauses, default=None)

    def _set_gauges(self, metrics: Metrics) -> None:
        values = dict.fromkeys(self._gauges, math.nan)  # a reload may have removed a certificate
        for expiry, _, warning_s, _ in self._watched:
            name = "agent.tls.ca" if expiry.is_authority else "agent.tls.cert"
            left_s = expiry.at_s - self._clock.wall()
            values |= {f"{name}.expiry": left_s, f"{name}.expiring": int(left_s <= warning_s)}
        self._gauges = set(values)
        for name, value in values.items():
            metrics.gauge(name, value)
