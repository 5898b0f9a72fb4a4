"""The report of a snapshot's conversion from or to Consul: what is kept, skipped or refused."""

from typing import Final, override

import msgspec

from registry.values.sizes.limits import printable
from registry.values.text.quote import quote

#: The KV key with the plan of a switch to Consul. It stays readable after the hand-over.
HANDOVER_KEY: Final = "registry-to-consul"

#: A finding lists at most this many record names, each cut to a maximum length.
NAMES_MAX: Final = 5
_NAME_LENGTH_MAX: Final = 128

#: Most findings in one list. Further findings are merged into one count.
FINDINGS_MAX: Final = 100

#: Kinds of records that can be skipped without loss: they are recreated, or expire within a minute.
_NO_LOSS: Final = {
    "records of the mesh's CA",
    "federation states",
    "virtual IPs",
    "coordinates",
    "authorities of auto_encrypt",
    "lock delays",
}


class RecordGroup(msgspec.Struct, rename="pascal"):
    """Records of one kind that are reported for the same reason. It never contains secrets."""

    kind: str  # a plural, such as "tokens"
    reason: str
    count: int = 0
    names: list[str] = []  # the names of the first few records

    @property
    def is_loss(self) -> bool:
        """Whether a user would miss these records, if they are skipped."""
        return self.kind not in _NO_LOSS

    @override
    def __str__(self) -> str:
        more = ", …" if self.count > len(self.names) else ""
        names = f" ({', '.join(map(quote, self.names))}{more})" if self.names else ""
        return f"{self.kind}{names}: {self.reason}"


class ConsulReport(msgspec.Struct, rename="pascal"):
    """The report of one conversion. The snapshot can be restored if `refused` is empty."""

    #: The number of converted records, by kind.
    taken: dict[str, int] = {}
    #: Counts of bookkeeping and history records, which the target program does not need.
    not_needed: dict[str, int] = {}
    #: Records that are converted, but with a loss or a limitation.
    warnings: list[RecordGroup] = []
    skipped: list[RecordGroup] = []
    refused: list[RecordGroup] = []

    def refusal(self) -> str | None:
        """One line that says why the snapshot cannot be restored, or None."""
        if not self.refused:
            return None
        others = sum(each.count for each in self.refused[1:])
        more = f" `registry snapshot inspect` lists {others} more." if others else ""
        return (
            f"{self.refused[0]}.{more} "
            "Change or delete these records in Consul, and save a new snapshot"
        )


def add_finding(findings: list[RecordGroup], kind: str, reason: str, name: str = "") -> None:
    """Add one record to the finding with this kind and reason, creating the finding if needed."""
    reason = printable(reason)
    found = next((each for each in findings if each.reason == reason and each.kind == kind), None)
    if found is None:
        if len(findings) == FINDINGS_MAX:
            findings.append(RecordGroup("further records", "other reasons"))
        elif len(findings) < FINDINGS_MAX:
            findings.append(RecordGroup(kind, reason))
        found = findings[-1]
    found.count += 1
    if name and len(found.names) < NAMES_MAX:
        found.names.append(name[:_NAME_LENGTH_MAX])
