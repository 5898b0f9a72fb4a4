"""The operators' settings for autopilot, shared by all servers."""

from typing import override

import msgspec

from registry.state.acl.declarations import (
    needs,
    unfiltered,
)
from registry.state.base import Command, Query, Transaction
from registry.state.tables import Table
from registry.state.topics import table_topic
from registry.storage.store import Reader
from registry.values.fields.bounds import Unsigned

_KEY = "autopilot"

#: Stored when an operator explicitly sets `min_quorum` to 0. A stored 0 means "not set", because
#: earlier versions stored 0 by default. Those versions treat -1 like 0.
NO_MIN_QUORUM = -1


class AutopilotSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of autopilot, which promotes stable servers and removes dead servers."""

    cleanup_dead_servers: bool = False
    last_contact_threshold_ns: int = 0
    max_trailing_logs: int = 0
    min_quorum: int = 0
    server_stabilization_time_ns: int = 0
    redundancy_zone_tag: str = ""
    disable_upgrade_migration: bool = False
    upgrade_version_tag: str = ""


class AutopilotRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The stored settings with their indexes."""

    settings: AutopilotSettings
    create_index: int
    modify_index: int


def effective_settings(
    configured: AutopilotSettings, record: AutopilotRecord | None
) -> AutopilotSettings:
    """The stored settings if there are any, otherwise the settings from the config files."""
    if record is None:
        return configured
    min_quorum = record.settings.min_quorum or configured.min_quorum
    return msgspec.structs.replace(record.settings, min_quorum=min_quorum)


AUTOPILOT: Table[AutopilotRecord] = Table("operator", AutopilotRecord, snapshot_type="Autopilot")


#: The index that reads return while the settings are unset.
UNSET_INDEX = 1


class SetAutopilot(Command[bool], frozen=True, kw_only=True, tag="operator-autopilot"):
    """Replace the settings. Returns False if `cas_index` is set and not their modify index."""

    settings: AutopilotSettings
    cas_index: Unsigned | None = None

    is_rate_limited = False
    authorize = needs("operator", "write")

    @override
    def apply(self, tx: Transaction) -> bool:
        known = AUTOPILOT.get(tx, _KEY)
        # For unset settings, clients may have seen 0 or `UNSET_INDEX`.
        current = (known.modify_index,) if known else (0, UNSET_INDEX)
        if self.cas_index is not None and self.cas_index not in current:
            return False
        record = AutopilotRecord(settings=self.settings, create_index=0, modify_index=0)
        AUTOPILOT.put(tx, tx.with_indexes(record, known), _KEY)
        tx.touch(table_topic("operator"))
        return True


class GetAutopilot(
    Query[AutopilotRecord | None], frozen=True, kw_only=True, tag="operator-autopilot"
):
    """The stored settings, or None if they are unset."""

    is_rate_limited = False
    waits_for = (table_topic("operator"),)

    authorize = needs("operator", "read")
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, AutopilotRecord | None]:
        record = AUTOPILOT.get(reader, _KEY)
        return (record.modify_index if record else 0), record
