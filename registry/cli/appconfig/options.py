"""The flags of `appconfig exec` and `render`, and the objects that they describe."""

import os
import re
import signal
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

from registry.appconfig.documents.sources import SEPARATOR
from registry.cli.appconfig.files import Mode
from registry.cli.appconfig.installer import NEW_FILES, Installer
from registry.cli.appconfig.instance import Instance, Registration, id_registered_for
from registry.cli.appconfig.source import Part
from registry.cli.appconfig.target import Output, Target
from registry.cli.appconfig.variables import VariableRules, namespace, patterns
from registry.cli.command import (
    CLIENT_FLAGS,
    NAMESPACE_FLAG,
    PARTITION_FLAG,
    SERVER_FLAGS,
    Invocation,
    UsageError,
    duration,
    duration_flag,
)
from registry.cli.file_arguments import is_stdout
from registry.values.text.goflags import Flag, integer, switch

#: In front of the name of a -file, it asks for the references in that file to be filled in.
_EXPAND = "expand:"


def _signal(text: str) -> signal.Signals:
    found = getattr(signal, f"SIG{text.upper().removeprefix('SIG')}", None)
    if not isinstance(found, signal.Signals):
        raise ValueError("expected a signal such as TERM or INT")
    return found


def file_mode(text: str) -> int:
    if not re.fullmatch("0?[0-7]{3}", text):
        raise ValueError("expected permissions such as 0640")
    return int(text, 8)


def _cache(text: str) -> str:
    if text not in ("plain", "secrets", "off"):
        raise ValueError("expected plain, secrets or off")
    return text


def _separator(text: str) -> str:
    if not SEPARATOR.fullmatch(text):
        raise ValueError("expected one to four underscores, such as __")
    return text


def _profiles(text: str) -> list[str]:
    if "" in (names := text.split(",")):
        raise ValueError("a name in the list is empty")
    return names


def _text(name: str, metavar: str, about: str) -> Flag:
    return Flag(name, about, default="", metavar=metavar)


def _list(name: str, metavar: str, about: str, convert: Callable[[str], Any] = str) -> Flag:
    return Flag(name, f"{about}; may be repeated.", convert, repeat=True, metavar=metavar)


INSTALLER = (
    _text(
        "check", "command", "Must succeed before a change. {} is a directory with the new files."
    ),
    _text("reload", "command", "Runs after the files have changed."),
    duration_flag("command-timeout", "The time for -check and -reload; default 1m.", 60),
)

#: The flags that have no meaning with -dir.
_NEED_AGENT = (
    *("instance", "node", "register", "report", "wait", "drain"),
    *("service", "port", "address", "health", "health-interval"),
    *("cache", "cache-any-agent", "cache-dir"),
    *(flag.name for flag in (*CLIENT_FLAGS, *SERVER_FLAGS, NAMESPACE_FLAG, PARTITION_FLAG)),
)

SHARED = (
    _text(
        "dir",
        "path",
        "Read this directory instead of an agent, and follow its edits. Files of values that git "
        "ignores, such as local.yaml, are read too.",
    ).strict(),
    # These select the values, so a script's unset variable must not pass for a missing flag.
    _list("profile", "name", "A profile", _profiles).strict(),
    _text(
        "instance", "id", "The id of the service instance, so that it takes part in rollouts."
    ).strict(),
    _text("node", "name", "The node of the instance, if the agent does not hold it.").strict(),
    Flag(
        "format", "json, yaml, toml, properties, or env for a shell. Default: json", default="json"
    ),
    switch("flat", "Write full names instead of a tree."),
    _text(
        "subtree", "name", "Take only the values inside this mapping, with names relative to it."
    ).strict(),
    Flag(
        "env-separator",
        "Separates the levels in a variable's name. With __, db.max_size is DB__MAX_SIZE.",
        _separator,
        "",
    ).strict(),
    _list("out", "[format=]path", "Write the merged configuration to this file"),
    _list(
        "file",
        "[expand:]name=path",
        "Write this file of the release, byte for byte, or with its ${name} replaced",
    ),
    switch("expand", "Replace ${name} in values by that value; ${name|url} escapes it for a URL."),
    Flag("mode", "The permissions of the files; default 0600.", file_mode, 0o600),
    *INSTALLER,
    duration_flag(
        "settle",
        "Apply a change when it has been stable this long; default 1s, or 0.1s with -dir.",
        1,
    ),
    Flag(
        "wait",
        "How long to wait at the start for the agent, and for a first release. Default: no limit; "
        "for render without -follow 1m, or 0 if it prints.",
        duration,
        metavar="duration",
    ),
    Flag(
        "cache",
        "Keep the last good result for a start without the agent: plain (unless it has secrets), "
        "secrets (also then) or off. Default: plain",
        _cache,
        "plain",
    ),
    switch("cache-any-agent", "Also start from a copy that came from another agent's address."),
    _text("cache-dir", "path", "Default: REGISTRY_CACHE_DIR, or ~/.cache/registry-appconfig"),
    switch(
        "register",
        "Keep the instance registered, unless somebody else has registered it. Needs -port or "
        "-health, or else -instance and -service.",
    ),
    _text("service", "name", "The service of the registered instance; default: APP."),
    Flag("port", "The port of the registered instance.", integer, 0),
    _text("address", "host", "The address of the registered instance; default: its node's."),
    _text("health", "url", "The URL of its check; default: a check of its port, or a heartbeat."),
    duration_flag("health-interval", "The interval of its check; default 5s.", 5),
)

RENDER = (
    switch("origins", "Show the file or override that has set each value."),
    switch("masked", "Hide the values that contain secrets. It needs no permission to read them."),
    switch("follow", "Keep running, and write the files after each change."),
    switch("report", "Report that the instance runs this release now. Needs -instance."),
)

EXEC = (
    _list(
        "env",
        "names",
        "Variables that a release may set, such as PORT,DB_*. Only a full name replaces an "
        "inherited variable",
        patterns,
    ),
    Flag("env-prefix", "Set all other variables with this prefix, such as APP_.", namespace, ""),
    duration_flag("drain", "Time from leaving discovery to the stop signal; default 2s.", 2),
    duration_flag("grace", "Time for the program to exit before it is killed; default 10s.", 10),
    Flag(
        "stop-signal", "The signal that stops the program; default TERM.", _signal, signal.SIGTERM
    ),
    Flag(
        "reload-signal",
        "Send this signal for new files, instead of a restart. An instance needs -check too.",
        _signal,
        0,
    ),
    switch(
        "once",
        "Do not restart or signal the program when its configuration changes. With -instance, it "
        "gets that instance's release and, by default, its profiles; it neither reports nor "
        "leaves discovery.",
    ),
    switch("pristine", "Do not pass on other environment variables."),
)


def _need(call: Invocation, flags: str, *one_of: str) -> None:
    for flag in flags.split():
        if call[flag] and not any(call[each] for each in one_of):
            raise UsageError(f"-{flag} needs -{' or -'.join(one_of)}")


def _validate_source(call: Invocation) -> None:
    for flag in _NEED_AGENT if call["dir"] else ():
        if flag in call.flags.given:
            raise UsageError(f"-{flag} needs an agent, and -dir uses none: leave one of them out")


def settle_s(call: Invocation) -> float:
    return 0.1 if call["dir"] and "settle" not in call.flags.given else float(call["settle"] / 1e9)


def validate_render(call: Invocation) -> None:
    _validate_source(call)
    _need(call, "report", "instance")
    _need(call, "register", "follow")
    _need(call, "follow check reload", "out", "file")


def validate_exec(call: Invocation) -> None:
    _validate_source(call)
    if not (program := call.flags.trailing):
        raise UsageError("Missing program: give it after --")
    if len(call.arguments) != len(program) + 1 or not call.arguments[0]:
        raise UsageError("Give one APP argument before --")
    _need(call, "reload reload-signal", "out", "file")
    if call["reload"] and call["reload-signal"]:
        raise UsageError("Give -reload or -reload-signal, not both")


def instance_of(
    call: Invocation,
    app: str,
    say: Callable[[str], None],
    *,
    follows: bool,
    always_reports: bool = False,
) -> Instance:
    _need(call, "port address health service", "register")
    if call["register"] and not (
        call["port"] or call["health"] or (call["instance"] and call["service"])
    ):
        raise UsageError(
            "-register needs -port or -health. If the service is already registered, give only "
            "-instance=ID. For a program without a port, such as a worker, "
            "give -instance=ID and -service=NAME"
        )
    call.warns_of_filter = False  # the agent hides only other services and their checks
    name = call["instance"]
    service = None
    if call["register"]:
        service = _service(call, app)
        name = name or id_registered_for(call.client, service)
        name = name or f"{app}-{socket.gethostname()}-{call['port']}"
    profiles = [profile for listed in call["profile"] for profile in listed]
    return Instance(
        lambda: call.client,
        app,
        profiles,
        name,
        call["node"],
        service,
        follows,
        say,
        always_reports,
    )


def _service(call: Invocation, app: str) -> Registration:
    return Registration(
        name=call["service"] or app,
        address=call["address"],
        port=call["port"],
        health_url=call["health"],
        interval_ns=call["health-interval"],
    )


def target_of(
    call: Invocation,
    rules: VariableRules | None,
    say: Callable[[str], None],
    *,
    starts_program: bool,
) -> Target:
    names = ["format", "flat", "expand"] + ([] if starts_program else ["origins", "masked"])
    naming = {name: call[name] for name in ("subtree", "env-separator") if call[name]}
    style = {name: call[name] for name in names} | {"skip-nulls": True} | naming
    outputs = [_merged(each, style) for each in call["out"]] + [*map(_whole, call["file"])]
    paths = [each.path for each in outputs]
    is_sidecar = starts_program or call["follow"] or call["check"] or call["reload"]
    if len(set(paths)) < len(paths) or (None in paths and (is_sidecar or len(paths) > 1)):
        raise UsageError("Each file needs a path of its own, as in -file=NAME=PATH")
    return Target(
        outputs=outputs if outputs or starts_program else [Output(style, None)],
        rules=rules,
        naming=naming,
        expands=call["expand"],
        masks=bool(style.get("masked")),
        installer=installer_of(call, call["mode"], has_files=bool(outputs)),
        starts_program=starts_program,
        say=say,
    )


def installer_of(call: Invocation, mode: Mode, *, has_files: bool) -> Installer:
    if has_files and call["check"] and NEW_FILES not in call["check"]:
        raise UsageError(f"-check would see the old files: name the new ones as {NEW_FILES}/NAME")
    timeout_s = call["command-timeout"] / 1e9
    return Installer(
        mode=mode, check=call["check"], reload=call["reload"], command_timeout_s=timeout_s
    )


def _merged(text: str, style: Part) -> Output:
    if named := re.fullmatch("([a-z]+)=(.*)", text):
        return Output({**style, "format": named[1]}, output_path(named[2]))
    return Output(style, output_path(text))


def _whole(text: str) -> Output:
    name, _, path = text.removeprefix(_EXPAND).partition("=")
    if not name:
        raise UsageError("-file needs the name of a file, as in -file=NAME=PATH")
    return Output({"file": name}, output_path(path), expands=text.startswith(_EXPAND))


def output_path(text: str) -> Path | None:
    """Return the absolute path of a file to write, or None for standard output."""
    if not text or is_stdout(text):
        return None
    path = Path(os.path.abspath(text))
    if not os.path.isdir(path.parent):
        raise UsageError(f"The directory {path.parent} does not exist")
    return path
