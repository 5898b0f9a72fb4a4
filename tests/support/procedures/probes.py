"""What users see of a cluster. No probe reads a verdict of the registry about itself."""

import json
from base64 import b64decode
from collections.abc import Callable, Iterable
from functools import partial

from registry.cli.init.cluster import Host
from registry.client import ApiError, Client
from registry.errors import RegistryError
from support.access.secrets import with_secrets
from support.procedures.site import Site

_PLAIN = "config/plain/"

_DATABASE = "192.0.2.1"


class _WrongAnswer(RegistryError):
    """A request has succeeded with another result than the true one."""


def _expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise _WrongAnswer(f"got {found!r} in place of {wanted!r}")


def prepare(site: Site) -> None:
    """Create the service and the auth method that the probes use."""
    client = site.client(site.any_server())
    service = {"Node": "database", "Address": _DATABASE, "Service": {"Service": "db"}}
    client.put("/v1/catalog/register", json_body=service)
    method = {"Name": "ci", "Type": "jwt", "Config": site.issuer.config}
    client.put("/v1/acl/auth-method", json_body=method)
    site.run("acl binding-rule create -method=ci -bind-type=service -bind-name=job")


def add_values(site: Site) -> None:
    """Write a value and a secret that must stay."""
    number = site.next_number()
    site.run(f"kv put {_PLAIN}{number} value-{number}")
    for body in with_secrets("vault", **{f"s{number}": f"value-{number}"}):
        site.client(site.any_server()).put("/v1/release/apply", json_body=body)
    site.written |= {number}


def _expect_values(client: Client, numbers: Iterable[int]) -> None:
    entries = client.get(f"/v1/kv/{_PLAIN}", {"recurse": "", "consistent": ""}).json()
    values = {each["Key"]: b64decode(each["Value"] or "") for each in entries}
    for number in numbers:
        _expect(values.get(f"{_PLAIN}{number}"), b"value-%d" % number)


def _expect_secrets(client: Client, numbers: Iterable[int], mode: str = "consistent") -> None:
    secrets = client.get("/v1/appconfig/vault", {mode: ""}).json()
    for number in numbers:
        _expect(secrets.get(f"s{number}"), f"value-{number}")


def write(site: Site, host: Host) -> None:
    value = site.rng.randbytes(8)
    site.client(host).put("/v1/kv/probe", body=value)
    _expect(site.client(site.any_server()).get("/v1/kv/probe", {"raw": ""}).body, value)


def read(site: Site, host: Host) -> None:
    keys = site.client(host).get(f"/v1/kv/{_PLAIN}", {"keys": ""}).json()
    _expect(keys, sorted(f"{_PLAIN}{number}" for number in site.written))


def secret(site: Site, host: Host) -> None:
    """With `stale`, a server decrypts with its own keys, as it would as the next leader."""
    for mode in ("consistent", "stale"):
        _expect_secrets(site.client(host), site.written, mode)


def dns(site: Site, host: Host) -> None:
    _expect(site.machines.resolve(host, "db"), [_DATABASE])


def login(site: Site, host: Host) -> None:
    body = {"AuthMethod": "ci", "BearerToken": site.issuer.token()}
    token = site.client(host, "").request("POST", "/v1/acl/login", json_body=body).json()
    _expect(len(site.client(host, token["SecretID"]).get("/v1/catalog/service/db").json()), 1)


def own_node(site: Site, host: Host) -> None:
    """The token in the agent's file finds its node in the catalog."""
    client = site.client(host, site.tokens(host)["agent"])
    found = client.get(f"/v1/catalog/node/{host.name}").json()
    _expect(found and found["Node"]["Address"], host.address)


def stranger(site: Site, host: Host) -> None:
    try:
        status = site.client(host, "").get("/v1/kv/probe", {"stale": ""}).status
    except ApiError as error:
        status = error.status
    _expect(status, 403)


class Probes:
    def __init__(self, site: Site) -> None:
        self._site = site
        #: A restore needs a new server, so it is repeated only if one of its inputs has changed.
        self._restore_errors: dict[object, str] = {}

    def failures(self) -> dict[str, str]:
        """Run each probe at each agent. Returns the errors, by the names of probe and agent."""
        errors = {
            f"{probe.__name__} at {host.name}": _error(partial(probe, self._site, host))
            for host in self._site.hosts
            for probe in (write, read, secret, dns, login, own_node, stranger)
        }
        errors["restore"] = self._restore_error()
        return {name: error for name, error in errors.items() if error}

    def _restore_error(self) -> str:
        site = self._site
        if (backup := site.newest_backup()) is None:
            return "there is no backup"
        content = backup.read_bytes()
        inputs = content, (site.admin / "secrets.keys").read_text(), site.backed_up
        if inputs not in self._restore_errors:
            self._restore_errors[inputs] = _error(partial(_restore_elsewhere, site, content))
        return self._restore_errors[inputs]


def _restore_elsewhere(site: Site, backup: bytes) -> None:
    """Restore into a new server that has only what `admin/` has, and read the values there."""
    host = site.new_host(is_server=True)
    config = {
        "node_name": host.name,
        "bind_addr": host.address,
        "client_addr": host.address,
        "data_dir": str(site.root / host.name),
        "acl": {"enabled": True, "tokens": {"initial_management": site.token}},
        "secrets": {"key_file": str(site.admin / "secrets.keys")},
        "log_engine_name": "spare",  # all machines have the settings of the cluster's engine
    }
    (file := site.root / f"{host.name}.json").write_text(json.dumps(config))
    site.machines.start(host, ["-server", "-bootstrap", f"-config-file={file}"])
    client = site.client(host)
    try:
        site.wait("the spare server leads", lambda: client.get("/v1/acl/token/self"))
        client.put("/v1/snapshot", body=backup)
        _expect_values(client, site.backed_up)
        _expect_secrets(client, site.backed_up)
        site.machines.note("backups restored elsewhere")
    finally:
        site.machines.stop(host, kills=True)


def _error(probe: Callable[[], None]) -> str:
    try:
        probe()
    except RegistryError as error:
        return str(error)
    return ""
