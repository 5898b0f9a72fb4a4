"""`plugins list`, `info` and `check`, and the commands that plugins provide."""

import json
import logging
import shutil
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import zip_longest

from registry.api_objects.agent import OverdueCallObject, PluginObject, PluginTaskObject
from registry.cli.command import (
    FORMAT,
    PROGRAM,
    CommandError,
    Invocation,
    command,
    fails_as,
)
from registry.cli.output import print_json, table, warn
from registry.cli.plugin_commands import command_name_error
from registry.cli.responses import decode
from registry.hooks import CliCommand
from registry.plugins import Plugins
from registry.plugins.discovery import INSTALLED
from registry.plugins.dry_run import try_out
from registry.plugins.record import BUILTIN
from registry.values.text.goflags import switch

#: The prefix of all hook names.
_PREFIX = "registry_"
#: The minimum width of the hooks column, even on a narrow terminal: the longest hook name.
_HOOKS_MIN = 20
#: The assumed terminal size for a pipe: so wide that each plugin stays on one line.
_NO_TERMINAL = (1 << 16, 24)
_NOT_LOADED = "failed to load"
_DISABLED = "disabled: it is in plugins.disable, or missing from plugins.enable"


@command(
    "plugins list [options]",
    switch("all", "Also list the built-in plugins."),
    FORMAT,
    http="client",
    flags_anywhere=True,
    is_read=True,
)
def plugins_list(call: Invocation) -> None:
    """Lists the agent's installed plugins, with their hooks and errors. A built-in plugin is
    listed only if it has errors, or with -all.
    """
    found = [
        each
        for each in _read_plugins(call)
        if call["all"] or each["Source"] != BUILTIN or each["ErrorCount"]
    ]
    if call.wants_json:
        print_json(found)
        return
    print(listing(found, shutil.get_terminal_size(fallback=_NO_TERMINAL).columns), flush=True)
    for each in found:
        if reason := each.get("LoadError"):
            warn(
                f"The plugin {each['Name']} {_NOT_LOADED}: {reason}\n"
                "Repair it and restart the agent, or list it in plugins.disable."
            )
    if not found:
        warn("The agent has no installed plugins. Add -all to list the built-in ones.")


def _read_plugins(call: Invocation) -> list[PluginObject]:
    with fails_as("Error listing plugins"):
        answer = call.client.get("/v1/agent/plugins", {"disabled": True})
        return decode(answer.json(), list[PluginObject])


def listing(plugins: Sequence[PluginObject], width: int) -> str:
    """Format the plugins as a table.

    Hooks are wrapped so that lines have at most `width` characters, if the other columns leave
    enough room.
    """
    lines = [["Plugin", "Version", "Calls", "Errors", "Hooks"]]
    rows = [
        [plugin["Name"], plugin["Version"] or "-", str(plugin["Calls"]), str(plugin["ErrorCount"])]
        for plugin in plugins
    ]
    used = sum(max(len(row[at]) for row in lines + rows) + 2 for at in range(4))
    for row, plugin in zip(rows, plugins, strict=True):
        text = ", ".join(hook.removeprefix(_PREFIX) for hook in plugin["Hooks"])
        if plugin.get("LoadError"):
            text = f"({_NOT_LOADED}) {text}"
        none = "(disabled)" if plugin.get("Disabled") else "-"
        first, *more = textwrap.wrap(text, max(width - used, _HOOKS_MIN)) or [none]
        lines += [[*row, first], *(["", "", "", "", line] for line in more)]
    return table(lines)


@command("plugins info [options] NAME", FORMAT, http="client", flags_anywhere=True, is_read=True)
def info(call: Invocation) -> None:
    """Shows one plugin of the agent: its source, its hooks and its errors."""
    name = call.only_argument("NAME")
    found = _read_plugins(call)
    for plugin in found:
        if plugin["Name"] == name:
            (print_json if call.wants_json else _describe)(plugin)
            return
    raise CommandError(
        f"The agent at {call.client.url} has no plugin {name} (see {PROGRAM} plugins list -all)"
    )


def _describe(plugin: PluginObject) -> None:
    errors = zip_longest(plugin["Errors"], plugin.get("ErrorTimes", ()))
    late = {hook: f"{hook}, after a restart" for hook in plugin.get("NeedsRestart", ())}
    raised = plugin.get("CheckErrorCount", 0)
    rows = [
        ["Name", plugin["Name"]],
        ["Version", plugin["Version"] or "-"],
        ["Source", plugin["Source"]],
        *([["State", _DISABLED]] if plugin.get("Disabled") else []),
        *([["State", _NOT_LOADED]] if plugin.get("LoadError") else []),
        ["Calls", f"{plugin['Calls']}, {plugin['TimeMs']} ms in total"],
        *([["Checks", f"{raised} runs have raised an exception"]] if raised else []),
        *_settings(plugin),
        *(["Permission", rule] for rule in plugin.get("Permissions", ())),
        *(["Hook", late.get(hook, hook)] for hook in plugin["Hooks"]),
        *(["Task", _task(task)] for task in plugin.get("Tasks", ())),
        *(["Overdue", _overdue(call)] for call in plugin.get("Overdue", ())),
        *(["Error", f"{error} (at {time})" if time else str(error)] for error, time in errors),
    ]
    print(table(rows))


def _overdue(call: OverdueCallObject) -> str:
    return f"{call['Hook']}: for {call['Seconds']:.0f} s, at {call['Place'] or 'an unknown line'}"


def _task(task: PluginTaskObject) -> str:
    failures = f", failures: {task['Failures']}, last: {task['LastError']}"
    return f"{task['Name']}: {task['State']}{failures if task['Failures'] else ''}"


def _settings(plugin: PluginObject) -> list[list[str]]:
    if not plugin["Configured"]:
        return [["Settings", f"none: it waits for plugins.settings.{plugin['Name']}"]]
    settings = plugin["Settings"] or {}
    return [["Setting", f"{name} = {json.dumps(value)}"] for name, value in settings.items()]


@command("plugins check [options] [PATH...]", FORMAT, http="", flags_anywhere=True, is_read=True)
def check(call: Invocation) -> int:
    """Loads the installed plugins and the given directories or .py files, as an agent would.
    Shows them with all their contributions; with paths, only theirs and any with errors.
    Opens their storage engines in a temporary directory. Exits with status 1 if one of them
    has errors, or if a package that they or the agent need is missing or has a wrong version.
    """
    from registry.app.plugins import load_all  # imported here: it loads the agent
    from registry.app.routes import try_routes

    plugins = load_all(call.arguments)
    unmet = plugins.unmet_requirements()
    for each in unmet:
        warn(each)
    try_out(plugins, command_name_error)
    try_routes(plugins)
    loaded = decode(plugins.report(), list[PluginObject])
    if call.wants_json:
        print_json(loaded)
    else:
        hidden = (BUILTIN, INSTALLED) if call.arguments else ()
        shown = [each for each in loaded if each["Errors"] or each["Source"] not in hidden]
        if not shown:
            print(f"There is no plugin in {', '.join(call.arguments)}")
        for number, plugin in enumerate(shown):
            if number:
                print()
            _describe(plugin)
    return 1 if unmet or any(plugin["Errors"] for plugin in loaded) else 0


def cli_commands() -> dict[str, CliCommand]:
    """The commands of the installed plugins, by name."""
    with brief_plugin_errors():
        found = Plugins.load(builtins={}).cli_commands()
    return {each.name: each for each in found if not command_name_error(each.name)}


@contextmanager
def brief_plugin_errors() -> Iterator[None]:
    """Report a broken plugin in one line. `plugins check` prints the details."""
    log = logging.getLogger("registry.plugins")
    log.addFilter(_without_traceback)
    try:
        yield
    finally:
        log.removeFilter(_without_traceback)


def _without_traceback(record: logging.LogRecord) -> bool:
    record.exc_info = None
    return True
