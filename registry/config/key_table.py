"""The table of all keys in a configuration file, derived from `registry.config.values`.

Only keys without a field in `AgentConfig` are listed here. Uses of a key:

- core: takes effect.
- old: the former name of a core key, still accepted.
- own: timings and build facts that files may contain, but that the program always sets itself.
- mesh: the service mesh and federation through gateways, which this program does not support;
  accepted and ignored, with a warning.
- ent: Consul Enterprise; accepted and ignored, with a warning.
- none: a field that files cannot set.

Kinds: string, bool, int, uint, float; duration (a string such as "10s"); strings (a list); map (of
strings); durations (a map of durations); object; objects (a list of them); objects-by-name (a map
of them); open (an object with any members) and opens (a list of them); definition and definitions,
which `registry.config.definition_reader` reads.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Annotated, Any, get_args, get_origin

from msgspec import Struct, field
from msgspec.structs import FieldInfo, fields

from registry.config.merging import named_section
from registry.config.values import AgentConfig
from registry.values.bounds import Unsigned

#: Path and kind of the keys that have no field, by use. The objects above them are implied.
_WITHOUT_FIELD = """
[core]
check definition
checks definitions
service definition
services definitions
watches definitions
snapshot_agent open
ui_config.dashboard_url_templates map
ui_config.metrics_provider string
ui_config.metrics_provider_files strings
ui_config.metrics_provider_options_json string
ui_config.metrics_proxy.base_url string
ui_config.metrics_proxy.path_allowlist strings
ui_config.metrics_proxy.add_headers objects
ui_config.metrics_proxy.add_headers.name string
ui_config.metrics_proxy.add_headers.value string
[mesh]
auto_config.enabled bool
auto_config.intro_token string
auto_config.intro_token_file string
auto_config.server_addresses strings
auto_config.dns_sans strings
auto_config.ip_sans strings
auto_config.authorization.enabled bool
auto_config.authorization.static.claim_assertions strings
auto_config.authorization.static.allow_reuse bool
auto_config.authorization.static.jwt_supported_algs strings
auto_config.authorization.static.bound_audiences strings
auto_config.authorization.static.claim_mappings map
auto_config.authorization.static.list_claim_mappings map
auto_config.authorization.static.oidc_discovery_url string
auto_config.authorization.static.oidc_discovery_ca_cert string
auto_config.authorization.static.jwks_url string
auto_config.authorization.static.jwks_ca_cert string
auto_config.authorization.static.jwt_validation_pub_keys strings
auto_config.authorization.static.bound_issuer string
auto_config.authorization.static.expiration_leeway duration
auto_config.authorization.static.not_before_leeway duration
auto_config.authorization.static.clock_skew_leeway duration
config_entries.bootstrap opens
tls open
connect.enabled bool
connect.ca_provider string
connect.ca_config open
connect.enable_mesh_gateway_wan_federation bool
enable_central_service_config bool
peering.enabled bool
ports.grpc_tls int
ports.proxy_min_port int
ports.proxy_max_port int
ports.sidecar_min_port int
ports.sidecar_max_port int
ports.expose_min_port int
ports.expose_max_port int
primary_gateways strings
primary_gateways_interval duration
[own]
connect.test_ca_leaf_root_change_spread duration
acl_disabled_ttl duration
revision string
version string
version_prerelease string
[ent]
acl.tokens.managed_service_provider objects
acl.tokens.managed_service_provider.accessor_id string
acl.tokens.managed_service_provider.secret_id string
acl.msp_disable_bootstrap bool
autopilot.disable_upgrade_migration bool
autopilot.redundancy_zone_tag string
autopilot.upgrade_version_tag string
dns_config.prefer_namespace bool
non_voting_server bool
segment string
segments objects
segments.advertise string
segments.bind string
segments.name string
segments.port int
segments.rpc_listener bool
"""

_KINDS: Mapping[Any, str] = {
    str: "string",
    bool: "bool",
    int: "int",
    float: "float",
    tuple[str, ...]: "strings",
    dict[str, str]: "map",
    dict[str, list[str]]: "header",
    Mapping[str, Any]: "open",
}


class Key(Struct):
    """One key. What it says about reloads and secrets also holds for the keys below it."""

    path: str
    kind: str
    use: str
    members: dict[str, Key] = field(default_factory=dict)  # the keys below it, by name
    attribute: str = ""  # the path of its field in `AgentConfig`, if it has one
    reloads: bool = False  # takes effect without a restart (compatibility.md, section 4.3)
    is_secret: bool = False  # reports of reloads must not show its value
    old_name: str = ""
    flat_name: str = ""


def kind_of(described: FieldInfo) -> str:
    """Return the kind of value that a field of a struct takes."""
    hint, *marks = _unpacked(described.type)
    if described.name.endswith("_ns"):
        return "duration" if hint is int else "durations"
    if get_args(Unsigned)[1] in marks:
        return "uint"
    if named_section(hint):
        return "objects-by-name"
    return "object" if isinstance(described.default, Struct) else _KINDS[hint]


def _unpacked(hint: Any) -> tuple[Any, ...]:
    """Return the type of an annotation, followed by its marks."""
    return get_args(hint) if get_origin(hint) is Annotated else (hint,)


def _derived(section: type[Struct], above: str = "", use: str = "core") -> Iterator[Key]:
    for each in fields(section):
        hint, *marks = _unpacked(each.type)
        attribute = above + each.name
        stated: Any = {"use": use} | dict(mark for mark in marks if isinstance(mark, tuple))
        key = Key(attribute.removesuffix("_ns"), kind_of(each), attribute=attribute, **stated)
        if key.use != "none":
            yield key
        if key.old_name:
            yield Key(key.old_name, key.kind, "old")
        if key.kind == "object":
            yield from _derived(hint, f"{attribute}.", key.use)
        elif key.kind == "objects-by-name":
            for member in _derived(get_args(hint)[1], f"{attribute}.", key.use):
                yield Key(member.path, member.kind, member.use)


def _listed() -> Iterator[Key]:
    for line in _WITHOUT_FIELD.strip().splitlines():
        if line.startswith("["):
            use = line.strip("[]")
        else:
            path, kind = line.split()
            yield Key(path, kind, use)


def _add(key: Key) -> Key:
    above, _, name = key.path.rpartition(".")
    parent = (KEYS.get(above) or _add(Key(above, "object", key.use))) if above else ROOT
    KEYS[key.path] = parent.members[name] = key
    return key


#: The whole file as one object, and all keys by path.
ROOT = Key("", "object", "core")
KEYS: dict[str, Key] = {}
for _key in (*_derived(AgentConfig), *_listed()):
    _add(_key)
# The type of this section belongs to a lower layer, which does not know the marks.
KEYS["plugins.settings"].reloads = KEYS["plugins.settings"].is_secret = True

#: Former names and the keys that replace them. If both are set, the new name wins.
OLD_NAMES = dict(sorted((key.old_name, key.path) for key in KEYS.values() if key.old_name))
