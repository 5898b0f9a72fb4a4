"""The settings of access control on a server."""

from dataclasses import dataclass, field
from pathlib import Path

from registry.enums import DefaultPolicy, DownPolicy
from registry.server.secrets.keeper import SecretSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class AclSettings:
    primary: str  # the name of the primary datacenter
    default_policy: DefaultPolicy = "allow"
    key_list_policy: bool = False
    secrets: SecretSettings = field(default_factory=SecretSettings)
    master_secret: str = field(default="", repr=False)
    data_dir: Path | None = None
    replicates_tokens: bool = False
    down_policy: DownPolicy = "extend-cache"
    #: How long an answer of the primary about a token is fresh.
    ttl_s: float = 30.0
    ttl_with_roles_s: float = 0.0
