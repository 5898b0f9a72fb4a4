"""Service, check and watch definitions as the agent uses them.

`registry.config.definition_reader` creates them from configuration files and HTTP bodies. All
durations are integers of nanoseconds, as in the API's JSON.
"""

import msgspec

from registry.enums import InitialStatus, WatchKind
from registry.values.catalog import Locality, ServiceAddress, ServicePort, Weights
from registry.values.sizes.limits import CHECK_NAME


class CheckDefinition(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The target, kind and times of a check (definitions.md).

    A valid check has exactly one kind.
    """

    id: str = ""  # "": derived from the name or the service
    name: str = ""
    notes: str = ""
    service_id: str = ""
    token: str = ""
    status: InitialStatus = ""  # "": critical until the first run
    args: tuple[str, ...] = ()
    http: str = ""
    method: str = ""
    header: dict[str, list[str]] = msgspec.field(default_factory=dict)
    body: str = ""
    tcp: str = ""
    tcp_use_tls: bool = False
    grpc: str = ""
    grpc_use_tls: bool = False
    h2ping_use_tls: bool = True
    docker_container_id: str = ""
    shell: str = ""
    alias_node: str = ""
    alias_service: str = ""
    ttl_ns: int = 0
    interval_ns: int = 0
    timeout_ns: int = 0
    tls_skip_verify: bool = False
    tls_server_name: str = ""  # "": the host name of the target
    disable_redirects: bool = False
    expect_status: tuple[int, ...] = ()  # the HTTP statuses that pass; (): 2xx
    expect_text: str = ""  # the body of the HTTP response must contain it
    output_max_size: int = 0  # bytes; 0 = the agent's check_output_max_size
    success_before_passing: int = 0
    failures_before_critical: int = 0
    failures_before_warning: int = 0  # 0: same as for critical
    deregister_critical_service_after_ns: int = 0
    #: For the agent's own use: the key and the stored settings of a type that is not listed above.
    plugin_type: str = ""
    plugin_settings: dict[str, object] = msgspec.field(default_factory=dict)

    name_limit = CHECK_NAME


class ServiceDefinition(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One service instance on this node (definitions.md)."""

    id: str = ""  # "": same as the name
    name: str
    tags: tuple[str, ...] = ()
    address: str = ""
    tagged_addresses: dict[str, ServiceAddress] = msgspec.field(default_factory=dict)
    meta: dict[str, str] = msgspec.field(default_factory=dict)
    port: int = 0
    ports: tuple[ServicePort, ...] = ()
    socket_path: str = ""
    locality: Locality | None = None
    kind: str = ""
    weights: Weights | None = None
    enable_tag_override: bool = False
    token: str = ""
    checks: tuple[CheckDefinition, ...] = ()
    #: Service mesh settings, in the API's spelling. They are stored and returned, but have no
    #: effect.
    proxy: dict[str, object] | None = None
    connect: dict[str, object] | None = None


#: The prefix of the keys that the config server computes from releases.
CONFIGURATION_KEYS = "_appconfig/"


class WatchDefinition(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What to watch, and the handler to call (definitions.md).

    `type` is the kind of watch, such as "key" or "service". The fields up to `filter` are its
    parameters.
    """

    type: WatchKind
    datacenter: str = ""
    token: str = ""
    key: str = ""
    prefix: str = ""
    service: str = ""
    tags: tuple[str, ...] = ()
    passing_only: bool = False
    state: str = ""
    name: str = ""
    service_id: str = ""
    app: str = ""
    profiles: tuple[str, ...] = ()
    stale: bool = False
    filter: str = ""
    handler: str = ""  # old form, run by a shell
    args: tuple[str, ...] = ()
    http_path: str = ""
    http_method: str = "POST"
    http_header: dict[str, list[str]] = msgspec.field(default_factory=dict)
    http_timeout_ns: int = 10_000_000_000
    http_tls_skip_verify: bool = False
    #: For the agent's own use: the key and the stored settings of a plugin's handler.
    plugin_handler: str = ""
    plugin_settings: dict[str, object] = msgspec.field(default_factory=dict)
    #: Whether to call the handler again after any failure, until it succeeds.
    always_retry: bool = False

    @property
    def subject(self) -> str:
        """The watched key, prefix, service, event or application; "" for all names."""
        key = (self.key or self.prefix).removeprefix("/")  # as in Consul
        return key or self.service or self.name or self.service_id or self.app

    @property
    def reads_configuration(self) -> bool:
        """Whether the data is an application's configuration, which may contain secrets."""
        is_computed = bool(self.key or self.prefix) and self.subject.startswith(CONFIGURATION_KEYS)
        return is_computed or self.type == "appconfig"

    @property
    def label(self) -> str:
        """The watch's name in messages, such as "keyprefix flags/"."""
        return f"{self.type} {self.subject or self.state} {','.join(self.profiles)}".rstrip()


def pack_settings(key: str, value: object) -> dict[str, object]:
    """Return the value of a plugin's key in the stored form of `plugin_settings`, which is a map.

    An object is stored as it is, unless it could be mistaken for `{key: value}`, the form of all
    other values.
    """
    return value if isinstance(value, dict) and value.keys() != {key} else {key: value}


def unpack_settings(key: str, stored: dict[str, object]) -> object:
    """The inverse of `pack_settings`."""
    return stored[key] if stored.keys() == {key} else stored
