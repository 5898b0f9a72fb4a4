"""Which keys the agents have: for gossip, for TLS and for secrets. And which tokens they use."""

import msgspec

from registry.api_objects.base import ApiObject


class PoolKeysObject(ApiObject, frozen=True, kw_only=True):
    wan: bool = msgspec.field(name="WAN")
    datacenter: str
    segment: str
    messages: dict[str, str] = msgspec.field(default_factory=dict)  # Consul omits it if empty
    keys: dict[str, int]
    primary_keys: dict[str, int] = msgspec.field(default_factory=dict)  # not in Consul 1.7
    num_nodes: int


class FingerprintsObject(ApiObject, frozen=True):
    node: str
    alive: bool
    answered: bool
    gossip_key: str
    authorities: tuple[str, ...]
    issuer: str
    was_federated: bool


class NeededKeyObject(ApiObject, frozen=True):
    """A key that is needed to decrypt stored secrets.

    `Fingerprint` is the start of its SHA-256, or the name of a plugin's key service. `Secrets`
    counts the values that need it, by where they are stored.
    """

    fingerprint: str
    secrets: dict[str, int]


class ServerKeysObject(ApiObject, frozen=True):
    """The secrets keys of one server.

    `Encrypts` is the key that it encrypts with, and `Loaded` lists the keys in its key file.
    `Missing` says why it cannot use a needed key. If `Error` is set, these three are unknown.
    """

    id: str
    node: str
    voter: bool
    error: str
    encrypts: str
    loaded: tuple[str, ...]
    missing: dict[str, str]


class SecretsKeysObject(ApiObject, frozen=True):
    needed: list[NeededKeyObject]
    servers: list[ServerKeysObject]


class TokensInUse(msgspec.Struct, frozen=True, rename="pascal"):
    """The agent, default and DNS tokens of a datacenter's live agents."""

    accessors: list[str]
    #: False while the leader awaits an agent's report, as after an election or the agent's start.
    complete: bool
