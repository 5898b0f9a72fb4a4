"""Turns a container into service instances, by the `SERVICE_*` labels of Registrator.

Labels are untrusted: they also come with the image. So they never choose an address, and a check
goes only to a port of the container. In the host's network, that is any port of the host.
"""

import re
from contextlib import suppress
from typing import Literal, NamedTuple, cast, get_args

from msgspec.structs import replace

from registry.hooks import SourcedCheck, SourcedService
from registry.plugin_api import SERVERS_SERVICE_ID, format_address, parse_duration

from .container import Container
from .settings import Settings

#: The maximum number of instances per container, so that a container with a large port range cannot
#: use up the limit that all containers share.
INSTANCES_MAX = 64

#: The HTTP statuses with which a check passes. Redirects pass without being followed, because a
#: container could otherwise make the agent fetch any URL.
_PASSING_CODES = (*range(200, 209), *range(300, 309))

_LABEL = re.compile(r"SERVICE_(?:([0-9]{1,5})_)?(.+)")
#: The names that describe an instance or its check. They never become metadata.
_OPTION = re.compile(r"id|name|tags|ignore|check_.*")

Status = Literal["passing", "warning", "critical"]

#: The values of a container's labels, by a name such as "check_http".
Options = dict[str, str]


class Endpoint(NamedTuple):
    """A port of a container, and where others reach it."""

    exposed: int
    protocol: str
    address: str  # "" for the node's address
    port: int


def id_prefix(container: Container, node: str) -> str:
    """Return "NODE:CONTAINER:", which starts the id of each instance without `SERVICE_ID`."""
    return f"{node}:{container.name.removeprefix('/')}:"


def instances_of(container: Container, settings: Settings, node: str) -> list[SourcedService]:
    """Return a service instance for each port to which the labels give a service name.

    A container that does not run has lost its address and its published ports. Its instances have
    the same names and ids, but cannot be reached.

    Raises `ValueError` if a labelled container cannot be registered, for example without a port.
    """
    by_port = _options(container, settings)
    common = by_port.pop(None, {})
    is_named = any(each.get("name") for each in (common, *by_port.values()))
    if not is_named or common.get("ignore"):
        return []
    endpoints = _endpoints(container, settings, {port for port in by_port if port})
    if not endpoints:
        needed = "exposed port in the network" if settings.internal else "published port"
        raise ValueError(f"it has no {needed}")
    instances: list[SourcedService] = []
    for endpoint in endpoints:
        own = by_port.get(endpoint.exposed, {})
        options = common | own
        if options.get("name") and not options.get("ignore"):
            if len(instances) == INSTANCES_MAX:
                raise ValueError(f"it has more than {INSTANCES_MAX} ports with a name")
            if len(endpoints) > 1 and "name" not in own:
                options["name"] += f"-{endpoint.exposed}"
            instances.append(_instance(container, node, endpoint, options))
    return instances


def _options(container: Container, settings: Settings) -> dict[int | None, Options]:
    """Return the `SERVICE_*` options by port. The key None has the options for all ports.

    Labels override environment variables. Variables also hold the program's own passwords, so a
    variable counts only if it is an option, or if the operator has listed it.
    """
    variables = (each.partition("=")[::2] for each in container.config.env or ())
    meant = [it for it in variables if _is_option(it[0]) or it[0] in settings.meta_variables]
    found: dict[int | None, Options] = {}
    for name, value in (*meant, *(container.config.labels or {}).items()):
        if match := _LABEL.fullmatch(name):
            found.setdefault(int(match[1]) if match[1] else None, {})[match[2].lower()] = value
    return found


def _is_option(variable: str) -> bool:
    match = _LABEL.fullmatch(variable)
    return bool(match and _OPTION.fullmatch(match[2].lower()))


def _endpoints(container: Container, settings: Settings, labelled: set[int]) -> list[Endpoint]:
    networks = container.network_settings.networks or {}
    if "host" in networks:
        if settings.internal and not settings.address:
            # Do not default to 127.0.0.1. If the agent runs in its own container, that address
            # would be the agent itself.
            raise ValueError("it is in the host's network, so `internal` needs `address`")
        address = settings.address
    elif settings.internal:
        usable = [networks[name] for name in sorted(networks) if settings.network in ("", name)]
        addresses = [each.ipv4 or each.ipv6 for each in usable if each.ipv4 or each.ipv6]
        if not (addresses if container.state.is_running else usable):
            return []
        address = addresses[0] if addresses else ""
    else:
        return _published(container, settings)
    ports = {_split_port(each) for each in container.config.exposed_ports or ()}
    ports |= {(number, "tcp") for number in labelled - {number for number, _ in ports}}
    return [Endpoint(number, protocol, address, number) for number, protocol in sorted(ports)]


def _published(container: Container, settings: Settings) -> list[Endpoint]:
    if not container.state.is_running:
        ports = set(container.host_config.port_bindings or ())
        if container.host_config.publish_all_ports:
            ports.update(container.config.exposed_ports or ())
        return sorted(Endpoint(*_split_port(port), settings.address, 0) for port in ports)
    endpoints = []
    for port, bindings in (container.network_settings.ports or {}).items():
        if bindings:
            address = bindings[0].host_ip
            number = int(bindings[0].host_port)
            if address in ("", "0.0.0.0", "::"):
                address = settings.address
            endpoints.append(Endpoint(*_split_port(port), address, number))
    return sorted(endpoints)


def _split_port(text: str) -> tuple[int, str]:
    number, _, protocol = text.partition("/")
    return int(number), protocol or "tcp"


def _instance(
    container: Container, node: str, endpoint: Endpoint, options: Options
) -> SourcedService:
    # Refuse the name of the servers' service: clients would send their tokens to this container.
    if options["name"].lower() == SERVERS_SERVICE_ID:
        raise ValueError(f'the name "{SERVERS_SERVICE_ID}" is reserved for the servers')
    status, output = _health(container)
    try:
        check = _check(endpoint, options)
    except ValueError as error:  # without its check, the instance must not count as healthy
        check, status, output = None, "critical", str(error)
    suffix = "" if endpoint.protocol == "tcp" else f":{endpoint.protocol}"
    tags = re.split(r"(?<!\\),", options.get("tags", ""))
    return SourcedService(
        name=options["name"],
        id=options.get("id") or f"{id_prefix(container, node)}{endpoint.exposed}{suffix}",
        address=endpoint.address,
        port=endpoint.port,
        tags=tuple(tag.strip().replace("\\,", ",") for tag in tags if tag.strip()),
        meta={name: value for name, value in options.items() if not _OPTION.fullmatch(name)},
        status=status,
        output=output,
        check=check,
    )


def _health(container: Container) -> tuple[Status, str]:
    state = container.state
    word = state.status
    if word == "running" and state.health_status:
        word = state.health_status
    return "passing" if word in ("running", "healthy") else "critical", f"The container is {word}"


def _check(endpoint: Endpoint, options: Options) -> SourcedCheck | None:
    """The check that the labels ask for, or None. Raises `ValueError` with the label's name."""
    if options.get("check_script") or options.get("check_cmd"):
        raise ValueError("A label cannot run a script on the agent. Use Docker's HEALTHCHECK.")
    target = format_address((endpoint.address or "127.0.0.1", endpoint.port))
    base = SourcedCheck(
        interval_s=_seconds(options, "check_interval", 10),
        timeout_s=_seconds(options, "check_timeout", 0),
        tls_skip_verify=_is_set(options, "check_tls_skip_verify"),
        status=_initial_status(options),
    )
    for scheme in ("http", "https"):
        if path := options.get(f"check_{scheme}"):
            if not path.startswith("/"):  # "@example.com" would change the host
                raise ValueError(f"SERVICE_CHECK_{scheme.upper()} must be a path, such as /health")
            url = f"{scheme}://{target}{path}"
            method = options.get(f"check_{scheme}_method", "")
            return replace(base, http=url, method=method, expect_status=_PASSING_CODES)
    if _is_set(options, "check_tcp"):
        return replace(base, tcp=target)
    if _is_set(options, "check_grpc"):
        return replace(base, grpc=target, grpc_use_tls=_is_set(options, "check_grpc_use_tls"))
    if ttl_s := _seconds(options, "check_ttl", 0):
        return replace(base, ttl_s=ttl_s)
    return None


def _is_set(options: Options, name: str) -> bool:
    return options.get(name, "").lower() not in ("", "false", "0")


def _seconds(options: Options, name: str, default: float) -> float:
    if not options.get(name):
        return default
    with suppress(ValueError):
        if (nanoseconds := parse_duration(options[name])) > 0:
            return nanoseconds / 1e9
    raise ValueError(f"SERVICE_{name.upper()} must be a duration, such as 10s")


def _initial_status(options: Options) -> Status:
    status = options.get("check_initial_status") or "critical"
    if status not in get_args(Status):
        raise ValueError("SERVICE_CHECK_INITIAL_STATUS must be passing, warning or critical")
    return cast("Status", status)
