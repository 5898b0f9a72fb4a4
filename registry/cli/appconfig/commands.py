"""The commands `registry appconfig render` and `registry appconfig exec`."""

import math
import signal
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from queue import SimpleQueue

from registry.cli.appconfig import options
from registry.cli.appconfig.instance import Heartbeat, Instance, Reporter
from registry.cli.appconfig.last_good import LastGood
from registry.cli.appconfig.restarts import Restarts
from registry.cli.appconfig.sidecar import Sidecar
from registry.cli.appconfig.source import AgentSource, Missing, Part, Source, Unusable
from registry.cli.appconfig.supervisor import NOT_EXECUTABLE, NOT_FOUND, Changed, Events, Supervisor
from registry.cli.appconfig.target import Target
from registry.cli.appconfig.variables import VariableRules, without_credentials
from registry.cli.command import Invocation, UsageError, command, fails_as
from registry.cli.output import say_aside
from registry.cli.processes import handled_by, signals_named
from registry.errors import RegistryError
from registry.programs.program import SOCKET_VARIABLES, inherited_environment

_FAILED = "Error reading the configuration"

#: The default wait for the agent or a first release, if `render` writes files without -follow.
_ONCE_WAIT_S = 60


@command(
    "appconfig render [options] APP",
    *options.SHARED,
    *options.RENDER,
    flags_anywhere=True,
    is_read=True,
)
def render(call: Invocation) -> None:
    """Prints the merged configuration of an application, or writes it and whole files of its
    release. With -follow, it keeps the files current, and reports as -instance.

    $ registry appconfig render web -profile=prod -format=yaml
    $ registry appconfig render web -dir=config -profile=dev,local
    $ registry appconfig render proxy -follow -register -port=80 \\
    $   -health=http://localhost/ -file=nginx.conf=/etc/nginx/nginx.conf \\
    $   -check='nginx -t -c {}/nginx.conf' -reload='nginx -s reload'

    The format env quotes values for a shell, and `docker run --env-file` would keep those quotes.
    For Docker, use exec and pass the names. First remove a container that did not stop in time:

    $ registry appconfig exec web -env=DB_PASSWORD -- sh -c 'docker rm -f shop 2>/dev/null
    $   exec docker run --rm --init --name=shop -e DB_PASSWORD shop'
    """
    if not (app := call.only_argument("APP")):
        raise UsageError("Missing APP argument")
    options.validate_render(call)
    instance = options.instance_of(
        call, app, _say, follows=call["follow"], always_reports=call["report"]
    )
    target = options.target_of(call, None, _say, starts_program=False)
    sidecar = _sidecar(call, target, instance)
    if call["follow"]:
        with _exit_on_sigterm(0), _write_again_on_sighup(sidecar):
            _follow(call, sidecar, instance)
        return
    patience_s = _patience_s(call, 0 if target.prints else _ONCE_WAIT_S)
    change = _start(sidecar, patience_s, reports=call["report"], survives_rejection=False)
    if call["report"]:
        sidecar.reporter.runs(change, is_applied=not call["reload"])
        with fails_as("Error reporting the release"):
            sidecar.reporter.send_now()


def _follow(call: Invocation, sidecar: Sidecar, instance: Instance) -> None:
    with fails_as(_FAILED):
        try:
            sidecar.reporter.runs(sidecar.start(_patience_s(call), survives_rejection=True))
        except Missing:
            raise
        # Survive a bad release: the program may be running, and the next release may be good.
        except Unusable as error:
            _say(str(error))
    with _reporting(sidecar, instance):
        if heartbeat := _heartbeat(instance):
            heartbeat.set_running(True)
        sidecar.follow(options.settle_s(call), sidecar.reporter.runs)


@command(
    "appconfig exec [options] APP -- program...",
    *options.SHARED,
    *options.EXEC,
    takes_program=True,
    flags_anywhere=True,
    is_read=True,
)
def run(call: Invocation) -> int:
    """Runs a program with the configuration of an application, in files or in variables:
    db.pool.size becomes DB_POOL_SIZE, or DB__POOL__SIZE with -env-separator=__. A release sets only
    the variables that -env or -env-prefix allow. After each change, the program is restarted or
    reloaded. The exit status is the program's. With -instance, it reports the release that the
    program runs, and takes that instance out of discovery around each restart.

    $ registry appconfig exec web -profile=prod -env='DB_*' -register -port=8080 -- ./server
    $ registry appconfig exec web -env='DB_*' -register -service=web-worker -instance=w1 -- ./work

    With -dir it needs no agent, and follows each saved edit. After a broken edit, the program keeps
    its values. Profiles that select a file which git ignores are validated as they are combined.

    $ registry appconfig exec web -dir=config -profile=dev,local -env='DB_*' -- ./server
    """
    options.validate_exec(call)
    app = call.arguments[0]
    base = without_credentials(inherited_environment())
    if call["pristine"]:  # these variables belong to the inherited sockets
        base = {name: text for name, text in base.items() if name in SOCKET_VARIABLES}
    allowed = [pattern for each in call["env"] for pattern in each]
    wants_variables = allowed or call["env-prefix"] or not (call["out"] or call["file"])
    is_check = bool(call["once"] and call["instance"] and allowed)  # its output goes to the catalog
    rules = VariableRules(allowed, call["env-prefix"], base, is_check) if wants_variables else None
    instance = options.instance_of(call, app, _say, follows=not call["once"])
    target = options.target_of(call, rules, _say, starts_program=True)
    sidecar = _sidecar(call, target, instance)
    with _exit_on_sigterm(128 + signal.SIGTERM):
        first = _start(sidecar, _patience_s(call), reports=True, survives_rejection=True)
        with _reporting(sidecar, instance):
            return _supervise(call, sidecar, target, instance, base, first)


def _supervise(
    call: Invocation,
    sidecar: Sidecar,
    target: Target,
    instance: Instance,
    base: dict[str, str],
    first: Changed,
) -> int:
    def on_alive(is_alive: bool) -> None:
        target.installer.set_alive(is_alive)
        if heartbeat:
            heartbeat.set_running(is_alive)

    name = call.flags.trailing[0]
    heartbeat = _heartbeat(instance)
    has_restarts = instance.service is not None or (instance.id and instance.follows)
    events: Events = Events()
    supervisor = Supervisor(
        call.flags.trailing,
        events,
        base=base,
        grace_s=call["grace"] / 1e9,
        stop_signal=call["stop-signal"],
        reload_signal=_reload_signal(call, instance),
        say=_say,
        on_running=sidecar.reporter.runs,
        on_failure=sidecar.reporter.rejects if instance.id and instance.follows else None,
        discovery=Restarts(instance, call["drain"] / 1e9, _say) if has_restarts else None,
        on_alive=on_alive,
        canary_release=lambda: target.canary_release,
    )
    if not call["once"]:
        following = options.settle_s(call), events.put
        threading.Thread(target=sidecar.follow, args=following, name="follow", daemon=True).start()
    try:
        status = supervisor.run(first)
    except OSError as error:
        _say(f"{name}: {error.strerror or error}")
        return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE
    finally:
        sidecar.ended.set()
    if supervisor.is_ending:
        sidecar.reporter.close()
        with suppress(RegistryError):  # a rollback then waits for the instance
            instance.report_stop()
    return status


def _heartbeat(instance: Instance) -> Heartbeat | None:
    service = instance.service
    if service is None or not service.has_heartbeat:
        return None
    return Heartbeat(instance, service.interval_ns / 1e9, _say)


def _reload_signal(call: Invocation, instance: Instance) -> int:
    """Return the signal for new files, or 0 if the program must restart to show a bad file."""
    if call["reload-signal"] and instance.follows and not call["check"]:
        risk = "without -check, a program may ignore a broken file"
        if instance.id:
            _say(f"{risk}; so this instance restarts for new files, and gets no -reload-signal")
            return 0
        _say(f"warning: {risk}, and then fail at its next start")
    return int(call["reload-signal"])


def _sidecar(call: Invocation, target: Target, instance: Instance) -> Sidecar:
    parts = [{**instance.selection, **each} for each in target.parts]
    last_good = None
    if call["cache"] != "off" and not (target.prints or call["dir"]):
        # The cache's key omits the instance id, which a new container may change, unless the id
        # chooses the profiles.
        profiles = {"of": instance.id} if instance.takes_reported_profiles else instance.profiles
        identity = [call["datacenter"], instance.app, profiles, [*map(_key, target.parts)]]
        last_good = LastGood(
            call["cache-dir"],
            identity,
            call.client.place,
            _say,
            any_agent=call["cache-any-agent"],
            keeps_secrets=call["cache"] == "secrets",
        )
    source = _source(call, instance.app, parts)
    return Sidecar(source, target, last_good, Reporter(instance.report, _say), _say)


def _source(call: Invocation, app: str, parts: Sequence[Part]) -> Source:
    if not call["dir"]:
        return AgentSource(call.client, app, parts, _say)
    from registry.cli.appconfig.directory_source import DirectorySource  # it loads the parsers

    return DirectorySource(Path(call["dir"]), app, parts, _say)


def _key(part: Part) -> Part:
    """Return what names a part in the cache. The same flags must give the same in every version."""
    omitted = {"skip-nulls"} if part.get("expand") else {"skip-nulls", "expand"}
    return {name: value for name, value in part.items() if name not in omitted}


def _patience_s(call: Invocation, default_s: float = math.inf) -> float:
    if call["dir"]:
        return 0
    return default_s if call["wait"] is None else float(call["wait"] / 1e9)


def _start(
    sidecar: Sidecar, patience_s: float, *, reports: bool, survives_rejection: bool
) -> Changed:
    with fails_as(_FAILED):
        try:
            return sidecar.start(patience_s, survives_rejection=survives_rejection)
        except Unusable:
            if reports:
                with suppress(RegistryError):
                    sidecar.reporter.send_now()
            raise


@contextmanager
def _reporting(sidecar: Sidecar, instance: Instance) -> Iterator[None]:
    """Keep the instance registered, and send its reports, during the block."""
    reporter = sidecar.reporter
    if instance.follows and sidecar.has_rollouts and not instance.id:
        _say(
            "this command takes no part in rollouts, so a release that breaks its program is not "
            "rolled back; add -register, or -instance for a service that is registered"
        )
    with fails_as("Error registering the instance"):
        instance.register()
    try:
        threading.Thread(target=reporter.run, name="report", daemon=True).start()
        yield
    finally:
        reporter.close()
        _deregister(instance)


def _deregister(instance: Instance) -> None:
    try:
        instance.deregister()
    except RegistryError as error:
        _say(f"cannot deregister the instance: {error}")


def _exit_on_sigterm(status: int) -> AbstractContextManager[None]:
    """Exit cleanly on SIGTERM.

    The default action would skip the cleanup, and does nothing in a process with PID 1.
    """
    return handled_by(lambda *_: sys.exit(status), signal.SIGTERM)


def _write_again_on_sighup(sidecar: Sidecar) -> AbstractContextManager[None]:
    """Write the files in a thread, since the signal may interrupt another write."""
    signals = SimpleQueue[int]()

    def write() -> None:
        while signals.get():
            if signals.empty():  # one write answers a burst of signals
                sidecar.write_again()

    threading.Thread(target=write, name="sighup", daemon=True).start()
    return handled_by(lambda number, _: signals.put(number), *signals_named("HUP"))


def _say(text: str) -> None:
    say_aside(f"registry appconfig: {text.strip()}")
