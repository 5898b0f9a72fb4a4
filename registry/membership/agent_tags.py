"""Gossip tags that describe an agent: its role, datacenter and ports.

Source: gossip.md, section 12.2.
"""

import base64
import hashlib
import re
from collections.abc import Mapping

import msgspec

from registry.values.members import Member, MemberStatus
from registry.values.text.durations import MILLISECOND, format_duration, parse_duration
from registry.values.wire.format import FORMAT

SERVER_ROLE = "consul"
CLIENT_ROLE = "node"

_BUILD = re.compile(r"[0-9]{1,9}\.[0-9]{1,9}\.[0-9]{1,9}")

_PORT_MAX = 65535

#: The agent's feature level. Consul does not set this tag, so its agents have level 0.
_LEVEL_TAG = "ft_level"

#: The version of the agent's data and wire format. Consul requires `ft_` tags to be numbers.
_FORMAT_TAG = "ft_format"

#: An agent sets this tag while the catalog may still show its failed checks as healthy.
OUTDATED_TAG = "outdated"
#: The value of that tag if the agent's sync task keeps failing. The leader then fails the node.
SYNC_FAILS = "sync-fails"

#: Names the background tasks of a client agent that are failing. Gossip carries this, because the
#: tasks that call servers may be among them.
FAILING_TAG = "failing"
FAILING_LENGTH_MAX = 80

#: This tag holds the hash of a secret that the agent picks at startup. The agent reveals the secret
#: only to servers, to prove that it is this member.
PROOF_TAG = "proof"

#: Set by a stopping agent: how many seconds the leader should wait for it to come back.
RESTART_TAG = "restart"
RESTART_GRACE_S_MAX = 600

#: A client's `advertise_reconnect_timeout`, as a duration. Consul has the same tag.
_RECONNECT_TIMEOUT_TAG = "rc_tm"

#: The id of the agent's cluster.
_CLUSTER_TAG = "cluster"

_CLUSTER_ID = re.compile(r"[0-9a-f-]{36}")

#: Agents of this version or later have a node id that no other agent has.
UNIQUE_IDS_SINCE = (0, 8, 5)


class AgentTags(msgspec.Struct, frozen=True, kw_only=True):
    """Description of one agent. `to_tags` converts it to gossip tags."""

    node_id: str
    datacenter: str
    build: str
    revision: str = ""
    segment: str = ""
    protocol: int = 2
    acls: int = 0  # 0 off, 1 on, 2 legacy
    #: The highest level of replicated commands that the agent understands; 0: no tag.
    feature_level: int = 0
    #: How long other members should remember this agent after it is gone. With 0, each member uses
    #: its own timeout.
    reconnect_timeout_ns: int = 0
    is_server: bool = False
    #: The fields below apply to servers only.
    rpc_port: int = 0
    raft_protocol: int = 3
    wan_join_port: int = 0
    bootstrap: bool = False
    expect: int = 0
    use_tls: bool = False
    non_voter: bool = False

    def to_tags(self, *, wan: bool = False) -> dict[str, str]:
        """Return the tags sorted by name, so that equal agents send equal bytes."""
        tags = {
            "acls": str(self.acls),
            "build": f"{self.build}:{self.revision}",
            "dc": self.datacenter,
            "id": self.node_id,
            "role": SERVER_ROLE if self.is_server else CLIENT_ROLE,
            "segment": self.segment,
            "vsn": str(self.protocol),
            "vsn_max": "3",
            "vsn_min": "2",
        }
        if self.feature_level:
            tags |= {_LEVEL_TAG: str(self.feature_level), _FORMAT_TAG: str(FORMAT)}
        if self.reconnect_timeout_ns:
            tags[_RECONNECT_TIMEOUT_TAG] = format_duration(self.reconnect_timeout_ns)
        if self.is_server:
            tags |= self._server_tags(wan=wan)
        return dict(sorted(tags.items()))

    def _server_tags(self, *, wan: bool) -> dict[str, str]:
        tags = {
            "ft_fs": "1",
            "port": str(self.rpc_port),
            "raft_vsn": str(self.raft_protocol),
        }
        if not wan and self.wan_join_port > 0:
            tags["wan_join_port"] = str(self.wan_join_port)
        if self.bootstrap or self.expect == 1:  # a server that expects one server bootstraps alone
            tags["bootstrap"] = "1"
        elif self.expect >= 2:
            tags["expect"] = str(self.expect)
        if self.use_tls:
            tags["use_tls"] = "1"
        if self.non_voter:
            tags["nonvoter"] = "1"
        return tags


class ServerTags(msgspec.Struct, frozen=True, kw_only=True):
    """Description of a server, read from its gossip tags."""

    id: str
    port: int  # the server's RPC port
    datacenter: str
    segment: str
    build: str  # the version, such as "1.8.4"
    expect: int  # its `bootstrap_expect`; 0 if not set
    bootstrap: bool
    raft_version: int
    wan_join_port: int
    non_voter: bool
    feature_level: int = 0
    has_cluster: bool = False  # whether it announces a cluster id


def read_server(tags: Mapping[str, str]) -> ServerTags | None:
    """Parse a member's tags, if the member is one of our servers.

    Returns None for a client, for a Consul server, and for invalid tags, which any member can send.
    """
    return read_any_server(tags) if is_server(tags) and not is_consul(tags) else None


def read_any_server(tags: Mapping[str, str]) -> ServerTags | None:
    """Like `read_server`, but also for a Consul server."""
    if tags.get("role") != SERVER_ROLE:
        return None
    try:
        port = _parse_count(tags.get("port", ""))
        _parse_count(tags.get("vsn", ""))
        optional = ("expect", "wan_join_port", "raft_vsn")
        numbers = {name: _parse_count(tags.get(name, "0")) for name in optional}
        _validate_prefixed(tags)
        build = build_of(tags)
    except ValueError:
        return None
    if not 0 < port <= _PORT_MAX:
        return None
    return ServerTags(
        id=tags.get("id", ""),
        port=port,
        datacenter=tags.get("dc", ""),
        segment=tags.get("segment", ""),
        build=".".join(map(str, build)),
        expect=numbers["expect"],
        bootstrap="bootstrap" in tags,
        raft_version=numbers["raft_vsn"],
        wan_join_port=numbers["wan_join_port"],
        non_voter="nonvoter" in tags,
        feature_level=_parse_count(tags.get(_LEVEL_TAG, "0")),  # checked by `_validate_prefixed`
        has_cluster=bool(cluster_of(tags)),
    )


def restart_grace_s(tags: Mapping[str, str]) -> int:
    """How many seconds a stopping agent has asked the leader to wait for its restart, or 0."""
    text = tags.get(RESTART_TAG, "")
    return min(int(text), RESTART_GRACE_S_MAX) if text.isdecimal() else 0


def status_of_silent(server: Member) -> str:
    """Return the status to show for a server that has just failed to answer.

    Gossip may list it as alive for a minute, because no other server confirms the suspicion.
    """
    if server.status is not MemberStatus.ALIVE:
        return server.status.name.lower()
    return "restarting" if restart_grace_s(server.tags) else "unreachable"


def reconnect_timeout_ms(tags: Mapping[str, str], default_ms: int) -> int:
    """How long to remember a failed or left member: the time in its tag, or else `default_ms`.

    The tag cannot make this time shorter than the member's restart grace period.
    """
    try:
        timeout_ms = parse_duration(tags[_RECONNECT_TIMEOUT_TAG]) // MILLISECOND
    except KeyError, ValueError:
        return default_ms
    return max(timeout_ms, restart_grace_s(tags) * 1000)


def proof_tag(secret: str) -> str:
    """Hash a secret for `PROOF_TAG`. Only 120 bits are kept, as all tags must fit in 512 bytes."""
    return base64.urlsafe_b64encode(hashlib.sha256(secret.encode()).digest()[:15]).decode()


def is_client(tags: Mapping[str, str]) -> bool:
    """Whether the member is a client agent, of this program or of Consul."""
    return tags.get("role") == CLIENT_ROLE


def is_server(tags: Mapping[str, str]) -> bool:
    """Whether the member is a server, of this program or of Consul."""
    return tags.get("role") == SERVER_ROLE


def is_consul(tags: Mapping[str, str]) -> bool:
    """Whether the member is an agent of Consul."""
    return _LEVEL_TAG not in tags


def is_consul_server(tags: Mapping[str, str]) -> bool:
    """Whether the member is a server of Consul, which speaks neither our RPC nor our Raft."""
    return is_server(tags) and is_consul(tags)


def format_of(tags: Mapping[str, str]) -> int:
    """The format version that an agent announces; 0 for Consul and for builds without the tag."""
    try:
        return _parse_count(tags.get(_FORMAT_TAG, "0"))
    except ValueError:
        return 0


def is_cluster_id(text: str) -> bool:
    return _CLUSTER_ID.fullmatch(text) is not None


def cluster_of(tags: Mapping[str, str]) -> str:
    """Return the id of the member's cluster, or "" if it names no valid one."""
    cluster = tags.get(_CLUSTER_TAG, "")
    return cluster if is_cluster_id(cluster) else ""


def with_cluster(tags: Mapping[str, str], cluster: str) -> dict[str, str]:
    """Return the tags with the cluster tag set, sorted by name. An empty id removes the tag."""
    merged = sorted({**tags, _CLUSTER_TAG: cluster}.items())
    return {name: value for name, value in merged if value or name != _CLUSTER_TAG}


def build_of(tags: Mapping[str, str]) -> tuple[int, int, int]:
    """Return the version in the `build` tag. Raises `ValueError` if there is none."""
    found = _BUILD.search(tags.get("build", ""))
    if found is None:
        raise ValueError("no version in the build tag")
    major, minor, patch = (int(part) for part in found.group().split("."))
    return major, minor, patch


def _parse_count(text: str) -> int:
    """Parse a number of digits only, or raise `ValueError`. `int` would accept "+1" and "1_0"."""
    if not (text.isascii() and text.isdigit()) or len(text) > 9:
        raise ValueError(f"not a number: {text!r}")
    return int(text)


def _validate_prefixed(tags: Mapping[str, str]) -> None:
    """Raise `ValueError` unless each `ft_*` tag is a number and each `sl_*` tag is `host:port`."""
    for name, value in tags.items():
        if name.startswith("ft_"):
            _parse_count(value)
        elif name.startswith("sl_"):
            _, colon, port = value.rpartition(":")
            if not colon:
                raise ValueError(f"not an address: {value!r}")
            _parse_count(port)


def feature_level_of(tags: Mapping[str, str]) -> int:
    """Return the feature level of any member: 0 for Consul's agents, and if it is unreadable."""
    text = tags.get(_LEVEL_TAG, "")
    return int(text) if re.fullmatch("[0-9]{1,9}", text) else 0
