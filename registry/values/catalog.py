"""The objects of the catalog: nodes, services and checks."""

import re
from collections.abc import Mapping, Sequence
from socket import AF_INET, AF_INET6, inet_pton
from typing import Any, Final

import msgspec

from registry.characters import SPACES, upper
from registry.characters import fold as fold
from registry.values.fields.bounds import Unsigned
from registry.values.sizes.limits import CHECK_NAME
from registry.values.text.quote import quote

#: The status of a healthy check.
PASSING: Final = "passing"
#: The status of a check that reports trouble, while discovery still returns its instance.
WARNING: Final = "warning"
#: The status of a failed check.
CRITICAL: Final = "critical"

#: The check that shows whether the node is alive in the gossip pool.
SERF_CHECK_ID = "serfHealth"
#: The servers' own service; the leader maintains it in the catalog.
SERVERS_SERVICE_ID = "consul"
#: The ids of the checks that stand for maintenance.
NODE_MAINTENANCE_ID = "_node_maintenance"
SERVICE_MAINTENANCE_PREFIX = "_service_maintenance:"
#: The check that keeps an instance out of discovery while `appconfig exec` restarts it: its id is
#: this prefix and the instance's id. It is no maintenance, because the instance has not left.
RESTART_PREFIX = "_restart:"
RESTART_NAME = "Restart check"
RESTART_REASON = "restarting with a new configuration"
#: The endpoint with which an agent keeps the check for a service that the caller did not register,
#: and the time after which it takes a silent caller for dead.
RESTART_PATH = "/v1/agent/service/restart"
RESTART_LEASE_S = 10.0
#: In the response of `/v1/agent/service/ID`, it says that a file of the agent defines the service.
FROM_FILE_HEADER = "X-Registry-From-File"


def is_maintenance_id(check_id: str) -> bool:
    """Whether a check stands for maintenance mode or a drain."""
    return check_id == NODE_MAINTENANCE_ID or check_id.startswith(SERVICE_MAINTENANCE_PREFIX)


def is_restart_id(check_id: str) -> bool:
    """Whether a check stands for a restart. If the restart fails, another check is critical."""
    return check_id.startswith(RESTART_PREFIX)


class Locality(msgspec.Struct, frozen=True, gc=False):
    """Where a node or service runs. `bool()` of it is False if both fields are empty."""

    #: The region, such as "eu-west-1".
    region: str = ""
    #: The zone within the region, such as "eu-west-1a".
    zone: str = ""

    def __bool__(self) -> bool:
        return bool(self.region or self.zone)


class Node(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """One machine. `id` is a UUID, or "" for a node without an agent."""

    node: str
    id: str = ""
    address: str = ""
    datacenter: str = ""
    tagged_addresses: dict[str, str] | None = None
    meta: dict[str, str] | None = None
    locality: Locality | None = None
    create_index: Unsigned = 0
    modify_index: Unsigned = 0


class ServiceAddress(msgspec.Struct, frozen=True, gc=False):
    """One of the tagged addresses of a service, such as "wan"."""

    address: str
    port: int = 0


class Weights(msgspec.Struct, frozen=True, gc=False):
    """DNS weights of an instance: one while its checks pass, and one while they warn."""

    passing: int = 1
    warning: int = 1


class ServicePort(msgspec.Struct, frozen=True, gc=False):
    """A named port. Clients that do not select a name use the default port."""

    name: str
    port: int
    default: bool = False


def ip_of(text: str) -> bytes | None:
    """Return the 4 or 16 bytes of an IP address, or None for other texts, such as host names.

    All spellings of an address give the same bytes, even `::ffff:10.0.0.1` and `10.0.0.1`.
    """
    try:
        if ":" in text:
            return inet_pton(AF_INET6, text.partition("%")[0]).removeprefix(bytes(10) + b"\xff\xff")
        return inet_pton(AF_INET, text)
    except OSError, ValueError:
        return None


def format_address(address: tuple[str, int]) -> str:
    """Return `host:port`, with brackets around an IPv6 address."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def usual_port(ports: Sequence[ServicePort], port: int) -> int:
    """The port marked as default in `ports`, else `port`."""
    return next((each.port for each in ports if each.default), port)


class Adjustment(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """What drains and weights do to an instance."""

    drain: str = ""  # why it is drained; "" if it is not
    drain_label: str = ""
    weight: int | None = None


class Adjusted(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The drain or weight that applies to an instance, and the original values that it hides."""

    by: Adjustment
    meta: dict[str, str] | None = None
    weights: Weights | None = None


class Service(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """One instance of a service on a node.

    None and empty values differ, because the API shows them differently. `proxy` and `connect` are
    mesh settings in the API's spelling; they are only stored and returned. In a command, `weights`
    None means the default; in the store it is always set.
    """

    id: str = ""
    name: str = ""
    node: str = ""  # set by the catalog
    kind: str = ""
    tags: tuple[str, ...] | None = None
    address: str = ""
    tagged_addresses: dict[str, ServiceAddress] | None = None
    meta: dict[str, str] | None = None
    port: int = 0
    ports: tuple[ServicePort, ...] | None = None  # if set, `port` is the default port in this list
    socket_path: str = ""
    locality: Locality | None = None
    weights: Weights | None = None
    enable_tag_override: bool = False
    proxy: dict[str, Any] | None = None
    connect: dict[str, Any] | None = None
    adjusted: Adjusted | None = None  # set by the catalog
    create_index: Unsigned = 0
    modify_index: Unsigned = 0


class CheckSpec(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The definition of a check that is registered directly in the catalog, not at an agent.

    Durations are in nanoseconds.
    """

    interval_ns: int = 0
    output_max_size: int = 0
    timeout_ns: int = 0
    deregister_critical_service_after_ns: int = 0
    http: str = ""
    tls_skip_verify: bool = False
    header: dict[str, list[str]] | None = None
    method: str = ""
    body: str = ""
    tcp: str = ""
    script_args: tuple[str, ...] | None = None
    docker_container_id: str = ""
    shell: str = ""
    grpc: str = ""
    grpc_use_tls: bool = False
    alias_node: str = ""
    alias_service: str = ""
    ttl_ns: int = 0
    tls_server_name: str = ""
    tcp_use_tls: bool = False
    udp: str = ""
    os_service: str = ""
    h2ping: str = ""
    h2ping_use_tls: bool = False
    disable_redirects: bool = False
    expect_status: tuple[int, ...] = ()
    expect_text: str = ""


NO_DEFINITION = CheckSpec()


class Check(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """One check of a node (`service_id` is "") or of a service instance on it.

    `service_name` and `service_tags` are copies from the instance. The catalog accepts any text as
    status.
    """

    check_id: str = ""
    name: str = ""
    node: str = ""  # "" in a command means the node of the registration
    status: str = ""  # "" in a command means critical
    notes: str = ""
    output: str = ""
    service_id: str = ""
    service_name: str = ""
    service_tags: tuple[str, ...] | None = None
    type: str = ""
    definition: CheckSpec = NO_DEFINITION
    create_index: Unsigned = 0
    modify_index: Unsigned = 0
    #: Set in query results if the caller may see the credentials in `definition`.
    shows_credentials: bool = False

    name_limit = CHECK_NAME

    @property
    def is_maintenance(self) -> bool:
        """Whether the check stands for maintenance mode or a drain, and not for a failure."""
        return is_maintenance_id(self.check_id)


class InstanceHealth(msgspec.Struct, frozen=True, gc=False):
    """An instance, its node, and the checks of both. The node's checks come first."""

    node: Node
    service: Service
    checks: list[Check]
    #: True if discovery returns this unhealthy instance because too few are healthy.
    fails_open: bool = False


# Rules that both the agent and the catalog enforce. The error texts are part of the API.

#: The most pairs in the metadata of a node or service.
META_PAIRS_MAX = 64
#: Further limits of metadata.
META_KEY_LENGTH_MAX = 128
META_VALUE_LENGTH_MAX = 512
META_RESERVED_PREFIX = "consul-"
#: Metadata keys with comma-separated aliases, under which Eureka's clients find an instance.
ALIAS_KEYS = ("eureka-vipAddress", "eureka-secureVipAddress")
#: The metadata key for failing open: below this healthy share, such as "50%", discovery also
#: returns unhealthy instances.
FAIL_OPEN_KEY = "registry-fail-open"
#: The metadata key for the healthy share below which clients also use other zones.
PREFER_ZONE_KEY = "registry-prefer-zone"
_PERCENTS = {f"{percent}%": percent for percent in range(101)}
_META_KEY = re.compile(r"[A-Za-z0-9_.-]+")
#: The highest value in `Weights`.
WEIGHT_MAX = 65535
#: The highest port of a service.
PORT_MAX = 65535


def ports_error(ports: Sequence[ServicePort], port: int) -> str | None:
    """The error if a service has these ports and this single `port` (0 = not set), or None."""
    names = set()
    for each in ports:
        if not each.name.strip(SPACES):
            return "Ports.Name cannot be empty"
        if not 0 < each.port <= PORT_MAX:
            return f"Ports.Port must be between 1 and {PORT_MAX}"
        if each.name in names:
            return f"Ports.Name {quote(each.name)} has to be unique"
        names.add(each.name)
    defaults = sum(each.default for each in ports)
    if defaults > 1:
        return "only one port can be marked as default"
    if ports and not defaults:
        return "one of the Ports must be marked as Default"
    if port not in (0, usual_port(ports, port)):
        return "Port and the default one of Ports must be the same"
    return None


def weights_error(weights: Weights | None) -> str | None:
    if weights is None:
        return None
    if weights.passing < 1:
        return "Passing must be greater than 0"
    if weights.warning < 0:
        return "Warning must be greater or equal than 0"
    if max(weights.passing, weights.warning) > WEIGHT_MAX:
        return f"DNS Weight must be between 0 and {WEIGHT_MAX}"
    return None


def percent_of(meta: Mapping[str, str], key: str) -> int | None:
    """Return the percentage under a metadata key: 0 if it is missing, and None if it is invalid."""
    return _PERCENTS.get(meta.get(key, "0%"))


def fail_open_percent(meta: Mapping[str, str]) -> int | None:
    """The share below which a service fails open: 0 for never, and None if the text is invalid."""
    return percent_of(meta, FAIL_OPEN_KEY)


def shares_error(meta: Mapping[str, str]) -> str | None:
    for key in (FAIL_OPEN_KEY, PREFER_ZONE_KEY):
        if percent_of(meta, key) is None:
            return f'{key} must be a share from "0%" to "100%", such as "50%"'
    return None


def metadata_error(
    pairs: Mapping[str, str], *, allow_reserved: bool = False, allow_dots: bool = True
) -> str | None:
    """Return why `pairs` are invalid as metadata of a service or node, or None."""
    if len(pairs) > META_PAIRS_MAX:
        return f"Node metadata cannot contain more than {META_PAIRS_MAX} key/value pairs"
    for key, value in pairs.items():
        if reason := _metadata_pair_error(key, value, allow_reserved, allow_dots):
            return f"Couldn't load metadata pair ('{key}', '{value}'): {reason}"
    return None


def _metadata_pair_error(
    key: str, value: str, allow_reserved: bool, allow_dots: bool
) -> str | None:
    if not key:
        return "Key cannot be blank"
    if _META_KEY.fullmatch(key) is None or ("." in key and not allow_dots):
        return "Key contains invalid characters"
    if len(key) > META_KEY_LENGTH_MAX:
        return f"Key is too long (limit: {META_KEY_LENGTH_MAX} characters)"
    if key.startswith(META_RESERVED_PREFIX) and not allow_reserved:
        return f"Key prefix '{META_RESERVED_PREFIX}' is reserved for internal use"
    if len(value.encode(errors="replace")) > META_VALUE_LENGTH_MAX:
        return f"Value is too long (limit: {META_VALUE_LENGTH_MAX} characters)"
    return None


def aliases_of(name: str, meta: Mapping[str, str] | None) -> list[str]:
    """Return an instance's Eureka aliases. Registering it needs write access to each of them."""
    if not meta:
        return []
    # Go through upper case, as the clients do: it turns some letters, such as "ſ", into ASCII.
    listed = fold(upper(",".join(meta.get(key, "") for key in ALIAS_KEYS)))
    return sorted({each.strip(SPACES) for each in listed.split(",")} - {"", fold(name)})
