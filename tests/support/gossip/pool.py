"""A gossip pool that tests fill themselves, and members for it."""

from collections.abc import Mapping
from types import MappingProxyType

from registry.server.peers.members import lone_server
from registry.values.members import Member, MemberStatus

DATACENTER = "dc1"

NO_TAGS: Mapping[str, str] = MappingProxyType({})


def server_id(name: str) -> str:
    """Return the node id of a test server: a UUID derived from its name."""
    return f"{name.encode().hex():0>8.8}-0000-0000-0000-000000000000"


def server_member(
    name: str,
    status: MemberStatus = MemberStatus.ALIVE,
    *,
    address: str = "10.0.0.1",
    port: int = 8300,
    tags: Mapping[str, str] = NO_TAGS,
    **more: str,
) -> Member:
    """Return a server as gossip shows it. `tags` and `more` override its default tags."""
    usual = lone_server(
        name=name,
        node_id=server_id(name),
        address=address,
        port=8301,
        rpc_port=port,
        datacenter=DATACENTER,
    )
    return Member(name, address, 8301, {**usual.tags, **tags, **more}, status)


def consul_server_member(name: str, status: MemberStatus = MemberStatus.ALIVE) -> Member:
    """Return a server of Consul as gossip shows it."""
    ours = server_member(name, status)
    tags = {key: value for key, value in ours.tags.items() if key != "ft_level"}
    return Member(name, "10.0.0.100", 8301, tags, status)


def client_member(
    name: str,
    status: MemberStatus = MemberStatus.ALIVE,
    *,
    address: str = "10.0.0.9",
    tags: Mapping[str, str] = NO_TAGS,
    **more: str,
) -> Member:
    """Return a client agent as gossip shows it."""
    usual = {"build": "1.8.4:", "dc": DATACENTER, "id": server_id(name), "role": "node"}
    return Member(name, address, 8301, {**usual, **tags, **more}, status)


class FakePool:
    """Implements `registry.server.peers.members.MemberPool`."""

    def __init__(self, *members: Member) -> None:
        self.by_name = {member.name: member for member in members}
        #: Names passed to `force_leave`.
        self.forced: list[str] = []

    def members(self) -> list[Member]:
        return list(self.by_name.values())

    def put(self, member: Member) -> Member:
        self.by_name[member.name] = member
        return member

    def has_started(self) -> bool:
        return True

    def reconnect(self, member: Member) -> None: ...

    async def force_leave(self, name: str) -> None:
        self.forced.append(name)
