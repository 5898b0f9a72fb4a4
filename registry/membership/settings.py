"""The settings of one gossip pool."""

import ipaddress
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TypeAlias

import msgspec

from registry.membership.addresses import Address
from registry.membership.merge_rules import ForeignServers, MergeRules
from registry.membership.serf.config import SerfConfig
from registry.membership.swim.config import SwimConfig
from registry.values.members import Member
from registry.values.telemetry.recorder import NullRecorder, Recorder

Network: TypeAlias = ipaddress.IPv4Network | ipaddress.IPv6Network


class PoolSettings(msgspec.Struct, frozen=True, kw_only=True):
    """All settings of one pool. `label` tells the LAN from the WAN pool in the log."""

    name: str
    tags: Mapping[str, str]
    bind: Address
    #: The address at which other members reach this one. The default is the bound address.
    advertise: Address | None = None
    swim: SwimConfig = msgspec.field(default_factory=SwimConfig)
    serf: SerfConfig = msgspec.field(default_factory=SerfConfig)
    rules: MergeRules | None = None  # None accepts every member
    foreign_servers: ForeignServers | None = None
    #: For a client agent: server name -> gossip address, including servers from earlier runs. The
    #: agent keeps this mapping up to date.
    known_servers: Mapping[str, str] = msgspec.field(default_factory=dict)
    #: Encryption keys, primary first. A keyring file takes precedence. Without keys there is no
    #: encryption.
    keys: tuple[bytes, ...] = ()
    keyring_file: Path | None = None
    snapshot_file: Path | None = None
    #: Packets, streams and members from other networks are ignored. None allows all networks.
    allowed_networks: tuple[Network, ...] | None = None
    meter: Recorder = msgspec.field(default_factory=NullRecorder)
    label: str = "lan"

    def allows(self, host: str) -> bool:
        """Whether the IP address is in an allowed network."""
        if self.allowed_networks is None:
            return True
        try:
            address = ipaddress.ip_address(host.partition("%")[0])
        except ValueError:
            return False
        if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
            address = address.ipv4_mapped
        return any(address in network for network in self.allowed_networks)

    def merge_error(self, members: Sequence[Member]) -> str | None:
        """Return why these members must not join, or None if they may."""
        for member in members:
            if not self.allows(member.address):
                return f"Member '{member.name}' has address {member.address}, not allowed here"
        return self.rules(members) if self.rules else None
