"""Registers an instance, and reports to the agent which configuration release it runs."""

import enum
import random
import threading
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, NamedTuple

from registry.api_objects.variables import NAMES_MAX
from registry.cli.appconfig.source import RESPONSE_S, is_outage
from registry.cli.command import without_unset
from registry.client import Client, key_path
from registry.client_rules.registrations import (
    FoundCheck,
    is_foreign,
    is_self_registered,
    registration_notes,
)
from registry.client_rules.reports import REPEAT_S, is_instance_known
from registry.errors import RegistryError
from registry.runtime.backoff import retry_pause_s
from registry.values.catalog import CRITICAL, FROM_FILE_HEADER, PASSING, RESTART_PREFIX, fold
from registry.values.text.durations import SECOND

if TYPE_CHECKING:
    from registry.cli.appconfig.supervisor import Changed

#: The time limit for a lookup that the start of the program waits for.
_LOOKUP_S = 5.0
#: A heartbeat expires after two intervals and this time.
_HEARTBEAT_SLACK_NS = 10 * SECOND
_HAS_EXITED = {"Status": CRITICAL, "Output": "The program has exited."}
_UNKNOWN_INSTANCE = "this instance takes no part in rollouts, because it is not registered"


class _Owner(enum.Enum):
    """Who has registered the service with an instance's id."""

    NOBODY = enum.auto()
    WE = enum.auto()
    WE_WITHOUT_CHECK = enum.auto()  # somebody has removed our check, so we register it again
    PEER = enum.auto()  # another sidecar, or the Python client; the newest process takes the id
    OTHER = enum.auto()  # a file, a plugin or a person; a sidecar never changes this service


class Report(NamedTuple):
    """The release that the program runs and, if a newer one was rejected, the type of the error."""

    release: int = 0
    digest: str = ""
    error: str = ""
    rejected: int = 0  # the release that `error` is about
    unfilled: tuple[str, ...] = ()
    changes_left_out: tuple[str, ...] = ()
    is_applied: bool = False


@dataclass(kw_only=True)
class Registration:
    """The service that the sidecar registers. Without a port or a URL, it has a heartbeat."""

    name: str
    address: str = ""
    port: int = 0
    health_url: str = ""
    interval_ns: int
    #: The address that clients get if `address` is empty. The first registration tells it.
    node_address: str = "localhost"
    notes: str = field(default_factory=lambda: registration_notes(uuid.uuid4().hex))

    @property
    def place(self) -> tuple[str, str, int]:
        return self.name, self.address, self.port

    @property
    def has_heartbeat(self) -> bool:
        return not (self.port or self.health_url)

    @property
    def check_name(self) -> str:
        return "Heartbeat" if self.has_heartbeat else f"Service '{self.name}' check"

    @property
    def check(self) -> dict[str, Any]:
        # If the sidecar is killed, the agent deregisters its instance after ten critical minutes.
        check = {"Notes": self.notes, "DeregisterCriticalServiceAfter": "10m"}
        if self.has_heartbeat:
            return check | {
                "Name": self.check_name,
                "TTL": f"{2 * self.interval_ns + _HEARTBEAT_SLACK_NS}ns",
            }
        host = self.address or self.node_address
        target = f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}"
        probe = {"HTTP": self.health_url} if self.health_url else {"TCP": target}
        return check | probe | {"Interval": f"{self.interval_ns}ns"}


@dataclass
class Instance:
    """The service instance of the program. Without an `id`, nothing is sent to the agent.

    `service` is its definition, if the sidecar is to register it. A sidecar that does not follow
    changes reports only for an instance that it has registered. Methods raise `RegistryError`.
    """

    connect: Callable[[], Client]  # not called without an `id`, so -dir needs no agent's settings
    app: str
    profiles: list[str]
    id: str
    node: str
    service: Registration | None
    follows: bool
    say: Callable[[str], None] = lambda text: None
    #: Whether the report is sent although the sidecar neither follows nor registers.
    always_reports: bool = False
    #: During a restart, the checks that are registered in place of the service's usual check.
    _restart_checks: list[dict[str, Any]] | None = None
    _is_wanted: bool = False
    _is_registered: bool = False
    _has_yielded: bool = False  # whether the id belonged to another's service at the last look
    _mutex: threading.Lock = field(default_factory=threading.Lock)

    @property
    def client(self) -> Client:
        return self.connect()

    @property
    def selection(self) -> dict[str, object]:
        """The query parameters with which this instance reads its configuration."""
        names = {"profile": self.profiles, "instance": self.id or None, "node": self.node or None}
        return {**names, "reported-profiles": self.takes_reported_profiles or None}

    @property
    def takes_reported_profiles(self) -> bool:
        """Whether this is a one-time run beside the instance's own program, without -profile."""
        is_own_program = self.follows or self.always_reports or self.service is not None
        return bool(self.id) and not (self.profiles or is_own_program)

    @property
    def is_guest(self) -> bool:
        """Whether somebody else has registered the instance, as far as is known."""
        return self.service is None or self._has_yielded

    def register(self) -> None:
        """Register the instance. If the agent is down or forgets it, the next report retries."""
        self._is_wanted = self.service is not None
        try:
            with self._mutex:
                self._keep_registered()
        except RegistryError as error:
            if not is_outage(error):
                raise

    def deregister(self) -> None:
        with self._mutex:
            was_wanted, self._is_wanted = self._is_wanted, False
            if was_wanted and self._owner() in (_Owner.WE, _Owner.WE_WITHOUT_CHECK):
                path = key_path("/v1/agent/service/deregister", self.id)
                self.client.put(path, accept=(200, 404), timeout=RESPONSE_S)

    @property
    def restart_id(self) -> str:
        return RESTART_PREFIX + self.id

    def checks(self) -> dict[str, Any]:
        """Return the agent's checks by their ids."""
        found: dict[str, Any] = self.client.get("/v1/agent/checks", timeout=RESPONSE_S).json()
        return found

    def set_restart_checks(self, checks: list[dict[str, Any]] | None) -> bool:
        """Register the checks of a restart, or the usual check again.

        Returns False, and changes nothing, if the instance is no longer ours.
        """
        with self._mutex:
            self._restart_checks = checks
            is_ours = self._is_wanted and self._owner() not in (_Owner.PEER, _Owner.OTHER)
            if is_ours:
                self._put(self.checks())
            else:
                self._restart_checks = None
            return is_ours

    def beat(self, is_running: bool) -> None:
        """Renew or fail the heartbeat, unless the instance is no longer ours."""
        with self._mutex:
            if self._keep_registered():
                body = {"Status": PASSING} if is_running else _HAS_EXITED
                path = key_path("/v1/agent/check/update", f"service:{self.id}")
                self.client.put(path, json_body=body, timeout=RESPONSE_S)

    def report(self, report: Report) -> bool:
        """Send a report. Returns False if the application has no such instance."""
        if not self.id:
            return True
        with self._mutex:
            is_own = self._keep_registered()
        # A one-time run, such as a check, would replace the report of the instance's own program.
        if not (is_own or self.follows or self.always_reports):
            return True
        fields = {
            "Instance": self.id,
            "Node": self.node,
            "Profiles": self.profiles,
            "Release": report.release,
            "Digest": report.digest,
            "Error": report.error,
            "Rejected": report.rejected,
            "Unfilled": list(report.unfilled[:NAMES_MAX]),
            "ChangesLeftOut": list(report.changes_left_out[:NAMES_MAX]),
        }
        return self._send(fields, follows=self.follows, is_applied=report.is_applied)

    def report_stop(self) -> None:
        """If the instance stays registered, say that it runs nothing, so no rollback awaits it."""
        if self.id and self.follows and self.is_guest:
            fields = {"Instance": self.id, "Node": self.node, "Profiles": self.profiles}
            self._send(fields, follows=False, is_applied=True)

    def _send(self, fields: dict[str, Any], *, follows: bool, is_applied: bool) -> bool:
        body = without_unset(fields) | {"Follows": follows, "Applied": is_applied}
        path = f"{key_path('/v1/appconfig', self.app)}/running"
        response = self.client.put(path, json_body=body, timeout=RESPONSE_S)
        return is_instance_known(response.headers)

    def _keep_registered(self) -> bool:
        """Register the instance if that is due, and return whether it is ours. Needs the mutex."""
        if not self._is_wanted:
            return False
        owner = self._owner()
        is_missing = owner in (_Owner.NOBODY, _Owner.WE_WITHOUT_CHECK)
        if is_missing or not (owner is _Owner.OTHER or self._is_registered):
            self._put(self.checks())
            return True
        return owner is _Owner.WE

    def _put(self, known: dict[str, Any]) -> None:
        service = self.service
        assert service is not None
        checks = self._restart_checks
        body = {
            "ID": self.id,
            "Name": service.name,
            "Address": service.address,
            "Port": service.port,
        }
        body |= {"Checks": checks} if checks else {"Check": service.check}
        response = self.client.put("/v1/agent/service/register", json_body=body, timeout=RESPONSE_S)
        checked = service.check
        service.node_address = response.headers.get("x-registry-node-address", service.node_address)
        if service.check != checked:  # check the address that clients get
            self._put(known)
            return
        # The check may also be left from a process that was killed during a restart.
        if self.restart_id in known and not self._restart_checks:
            path = key_path("/v1/agent/check/deregister", self.restart_id)
            self.client.put(path, accept=(200, 404), timeout=RESPONSE_S)
        self._is_registered = True
        self._has_yielded = False

    def _owner(self) -> _Owner:
        """Ask the agent who has registered our id, and say so once if it is another's service."""
        assert self.service is not None
        if not self._is_registered:  # look into the list, because the agent logs a 404 as an error
            ids = self.client.get("/v1/agent/services", timeout=RESPONSE_S).json()
            if fold(self.id) not in map(fold, ids):
                return _Owner.NOBODY
        path = key_path("/v1/agent/service", self.id)
        found = self.client.get(path, accept=(200, 404), timeout=RESPONSE_S)
        if found.status == 404:
            return _Owner.NOBODY
        is_filed = FROM_FILE_HEADER.lower() in found.headers
        listed = found.json()
        check = _check_of(self.checks(), listed["ID"])
        is_like_ours = listed["ID"] == self.id and _place_of(listed) == self.service.place
        was_yielding = self._has_yielded
        self._has_yielded = is_filed or is_foreign(
            check, self.service.check_name, is_as_registered=self._is_registered and is_like_ours
        )
        if not self._has_yielded:
            if check is None:
                return _Owner.WE_WITHOUT_CHECK
            is_peers = is_self_registered(check.notes) and check.notes != self.service.notes
            return _Owner.PEER if is_peers else _Owner.WE
        if not was_yielding:
            by = "a file of the agent" if is_filed else "somebody else"
            self.say(
                f"{by} has registered {self.id}, so -register acts as -instance={self.id}: "
                "the service keeps its own port, tags and checks"
            )
        return _Owner.OTHER


def id_registered_for(client: Client, service: Registration) -> str:
    """Return the id under which somebody else has registered this name, address and port, or ""."""
    with suppress(RegistryError):
        known = client.get("/v1/agent/services", timeout=_LOOKUP_S).json().values()
        ids = [it["ID"] for it in known if _place_of(it) == service.place]
        if len(ids) == 1 and service.port:
            checks = client.get("/v1/agent/checks", timeout=_LOOKUP_S).json()
            check = _check_of(checks, ids[0])
            return "" if check and is_self_registered(check.notes) else ids[0]
    return ""


def _place_of(service: dict[str, Any]) -> tuple[str, str, int]:
    return service["Service"], service["Address"], service["Port"]


def _check_of(checks: dict[str, Any], service_id: str) -> FoundCheck | None:
    check = checks.get(f"service:{service_id}")
    return FoundCheck(check.get("Name", ""), check.get("Notes", "")) if check else None


class Reporter:
    """Sends the newest report from the thread that calls `run`. Any thread may set the report."""

    def __init__(self, send: Callable[[Report], bool], say: Callable[[str], None]) -> None:
        self._send = send
        self._say = say
        self._changed = threading.Condition()
        self._report = Report()
        self._is_due = self._is_closed = False

    def runs(self, change: Changed, is_applied: bool = False) -> None:
        """Report that the program has this release, keeping any rejection of a newer release.

        Only a start applies a release: after a reload, the program may have kept its old files.
        """
        with self._changed:
            report = self._report._replace(
                release=change.release,
                digest=change.digest,
                unfilled=change.unfilled,
                changes_left_out=change.changes_left_out,
                is_applied=is_applied,
            )
            self._set(report)

    def rejects(self, error: str, release: int) -> None:
        """Report that the newest configuration is unusable, and the program keeps its release."""
        with self._changed:
            self._set(self._report._replace(error=error, rejected=release))

    def accepts(self) -> None:
        """Clear an earlier rejection. The next call of `runs` sends the updated report."""
        with self._changed:
            self._report = self._report._replace(error="", rejected=0)

    def _set(self, report: Report) -> None:
        self._report = report
        self._is_due = True
        self._changed.notify()

    def send_now(self) -> None:
        """Send the report once, in place of `run`. Raises `RegistryError`."""
        self._send(self._report)

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._changed.notify()

    def run(self) -> None:
        """Send reports until `close`, and retry while the agent is unreachable."""
        failures = 0
        said = ""
        repeat_s = None
        while True:
            with self._changed:
                pause_s = retry_pause_s(failures, random.Random()) if failures else repeat_s
                if self._changed.wait_for(lambda: self._is_due or self._is_closed, pause_s):
                    failures = 0
                if self._is_closed:
                    return
                is_repeated = not (self._is_due or failures)
                self._is_due = False
                report = self._report
            repeat_s = REPEAT_S
            try:
                if not self._send(report) and is_repeated and said != _UNKNOWN_INSTANCE:
                    said = _UNKNOWN_INSTANCE
                    self._say(said)
                failures = 0
            except RegistryError as error:
                if is_repeated:
                    continue
                failures += 1
                if not is_outage(error):
                    failures = 0
                    if said != str(error):
                        said = str(error)
                        self._say(f"cannot report the release, which rollouts need: {said}")


class Heartbeat:
    """Tells the agent from its own thread whether the program of an instance runs."""

    def __init__(self, instance: Instance, interval_s: float, say: Callable[[str], None]) -> None:
        self._instance = instance
        self._interval_s = max(interval_s, 1.0)
        self._say = say
        self._states: SimpleQueue[bool] = SimpleQueue()
        threading.Thread(target=self._run, name="heartbeat", daemon=True).start()

    def set_running(self, is_running: bool) -> None:
        self._states.put(is_running)

    def _run(self) -> None:
        is_running = self._states.get()
        has_failed = False
        while True:
            try:
                self._instance.beat(is_running)
                has_failed = False
            except RegistryError as error:
                if not has_failed:
                    self._say(f"cannot send the heartbeat: {error}")
                has_failed = True
            with suppress(Empty):
                is_running = self._states.get(timeout=self._interval_s)
