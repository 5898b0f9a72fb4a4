"""The expiry of a certificate, and the gossip tags with which an agent warns of it.

Gossip needs no certificate, so the warning arrives even after TLS between the servers has failed.
"""

import re
from collections.abc import Iterable
from datetime import UTC, datetime

import msgspec

from registry.values.findings import Finding
from registry.values.members import Member, MemberStatus

DAY_S = 24 * 3600

#: Most expiry warnings in a report. One expiring authority may affect thousands of agents.
FINDINGS_MAX = 100

_TIME = re.compile(r"[0-9]{1,11}")
_UNITS = (("day", DAY_S), ("hour", 3600), ("minute", 60), ("second", 1))


class Expiry(msgspec.Struct, frozen=True):
    """When the certificate of a node, or that of its authority, expires: seconds since 1970."""

    node: str
    is_authority: bool
    at_s: int

    def describe(self, now_s: float) -> str:
        subject = "CA certificate" if self.is_authority else "certificate"
        date = datetime.fromtimestamp(self.at_s, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
        if self.at_s <= now_s:
            return f"The {subject} of {self.node} expired on {date}"
        left_s = max(1, self.at_s - now_s)
        count, unit = next((round(left_s / size), unit) for unit, size in _UNITS if left_s >= size)
        left = f"{count} {unit}{'s' * (count != 1)}"
        return f"The {subject} of {self.node} expires in {left}, on {date}"


#: The gossip tags that announce an expiry time, keyed by `Expiry.is_authority`. An agent sets a tag
#: only when the expiry is near.
EXPIRY_TAGS = {False: "cert_expires", True: "ca_expires"}


def announced_expiries(members: Iterable[Member]) -> list[Expiry]:
    """Return the certificate expiries that live members announce in their tags, earliest first."""
    found = [
        Expiry(member.name, is_authority, int(member.tags[tag]))
        for member in members
        for is_authority, tag in EXPIRY_TAGS.items()
        if member.status is MemberStatus.ALIVE and _TIME.fullmatch(member.tags.get(tag, ""))
    ]
    return sorted(found, key=lambda each: (each.at_s, each.node))


def expiry_findings(members: Iterable[Member], now_s: float) -> list[Finding]:
    """Return up to `FINDINGS_MAX` findings for certificates that have expired or soon will."""
    return [
        Finding(
            check="certificates",
            severity="critical" if each.at_s <= now_s else "warning",
            text=f"{each.describe(now_s)}.",
            remedy="Run `registry rotate certificates -dir=DIR`, where DIR is the directory that "
            "`registry init` wrote for this datacenter. With the Helm chart, follow "
            '"Renew the certificates" in `registry docs kubernetes`. In other clusters, replace '
            "the file and reload the agent.",
            node=each.node,
            is_public=True,
        )
        for each in announced_expiries(members)[:FINDINGS_MAX]
    ]
