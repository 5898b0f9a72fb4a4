"""Finds out for `ok-to-stop` whether a server would start again.

A running server keeps its code and its plugins, while an upgrade moves a link to another build. So
a new process of that build performs the first step of a start (`registry.app.agent.try_start`).
That takes too long for `status`, whose check `restart` judges with the running code.

The question travels as a call of the built-in plugin, because the previous release asks so.
"""

import asyncio
import json
import logging
import sys
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from registry.agent.caller import Caller
from registry.agent.outbound.output import OutputTail
from registry.agent.outbound.processes import CannotStart, run_process
from registry.agent.plugin_calls import DRY_RUN_START, PluginCall, PluginMessage
from registry.agent.process.listen_sockets import PortUse
from registry.agent.process.startup import BROKEN_PLUGIN, DRY_RUN_REPORT
from registry.calls.base import decode
from registry.config.flags import parse_agent_flags
from registry.config.formats import FORMATS, Load
from registry.config.loader import plugin_selection
from registry.errors import ConfigError, NoPath, PermissionDenied, RegistryError
from registry.plugins.discovery import GROUP, in_directories
from registry.runtime.own_directory import next_start
from registry.runtime.process_names import named

logger = logging.getLogger("registry.agent")

#: Time limits for the new process, and for the answer of its server.
DRY_RUN_S = 15.0
DRY_RUN_ANSWER_S = 17.0

_OUTPUT_BYTES_MAX = 8192

#: The exit status of `_PROGRAM` if the installed version cannot read the data.
_TOO_OLD = 78

#: This runs in another build, which may be older or newer. So the names that it uses must stay.
_PROGRAM = f"""
import sys
from registry.app import agent
from registry.state.level import FEATURE_LEVEL
if FEATURE_LEVEL < int(sys.argv.pop()):
    sys.exit({_TOO_OLD})
agent.try_start()
"""

#: Prints the names of a build's installed plugins. It needs nothing of that build's code.
_LIST_PLUGINS = f"""
from importlib.metadata import entry_points
print("", *entry_points(group={GROUP!r}).names, sep="\\n")
"""


class DryRunResult(msgspec.Struct, frozen=True):
    """The result of a dry-run start. No field is set if the agent cannot be tried."""

    has_passed: bool = False
    #: Why the server must keep running, with the remedy.
    objection: str = ""
    #: What the restart would lose. It does not forbid the stop.
    warnings: tuple[str, ...] = ()


def dry_run_call(node: str) -> PluginCall:
    """Return the call that asks any server for a dry run of the server with this name or id."""
    request = node.encode(errors="replace")
    return PluginCall(PluginMessage(*DRY_RUN_START, "", request))


async def ask_for_dry_run(caller: Caller, node: str) -> DryRunResult:
    """Return the dry run of the server `node`. Raises `PermissionDenied`, `NoPath`."""
    try:
        return decode(await caller.ask(dry_run_call(node)), DryRunResult)
    except NoPath, PermissionDenied:
        raise
    except RegistryError as error:
        return _undecided(node, str(error))


async def dry_run_start(
    name: str,
    arguments: Sequence[str],
    held: Sequence[PortUse] = (),
    data_level: int = 1,
    plugins: Collection[str] = (),
    formats: Mapping[str, Load] = FORMATS,
) -> DryRunResult:
    """Try the arguments of `registry agent` in the build that starts next, for at most `DRY_RUN_S`.

    `held` has the ports of the running server, which its stop will free. `data_level` is the
    feature level of its data, and `plugins` has the names of the plugins that it runs.
    `formats` are the formats of files that it can read.
    """
    request = json.dumps([arguments, msgspec.to_builtins(held)]).encode()
    output = OutputTail(_OUTPUT_BYTES_MAX)
    try:
        async with asyncio.timeout(DRY_RUN_S):
            python, moved_program = await asyncio.to_thread(next_start)
            # A build's Python can work although its program does not, as in a renamed environment.
            if moved_program and (status := await run_process([moved_program, "version"], output)):
                return _failed(name, status, output.text())
            command = [*_command(python, _PROGRAM), str(data_level)]
            status = await run_process(command, output, stdin=request)
            if status or DRY_RUN_REPORT not in output.text():
                return _failed(name, status, output.text(), data_level)
            missing = await _missing_plugins(python, arguments, plugins, formats)
    except TimeoutError:
        return _undecided(name, f"a trial start did not end within {DRY_RUN_S:g} s")
    except CannotStart as error:
        cause = f"its program cannot be started: {error}"
        return DryRunResult(
            objection=f"{name} could fail to restart, because {cause}. Fix that first."
        )
    warning = (
        f"{name} would restart without these plugins, which it runs now: {', '.join(missing)}. "
        "If you need them, add them to the build that starts next."
    )
    return DryRunResult(has_passed=True, warnings=(warning,) if missing else ())


def _command(python: str, code: str) -> list[str]:
    # Only `python -m registry` imports from the working directory.
    options = () if sys.modules["__main__"].__spec__ else ("-P",)
    return [python, "-Xutf8", *options, "-c", named("trial", code)]


async def _missing_plugins(
    python: str, arguments: Sequence[str], running: Collection[str], formats: Mapping[str, Load]
) -> list[str]:
    """Return those of the `running` plugins that are neither installed nor in a directory."""
    missing = set(running) - await asyncio.to_thread(_plugins_in_directories, arguments, formats)
    output = OutputTail(_OUTPUT_BYTES_MAX)
    if missing:
        await run_process(_command(python, _LIST_PLUGINS), output)
    return sorted(missing - set(output.text().splitlines()))


def _plugins_in_directories(arguments: Sequence[str], formats: Mapping[str, Load]) -> set[str]:
    flags = parse_agent_flags(arguments)
    with suppress(ConfigError):  # a directory was removed after the dry run
        directories = [
            *map(Path, flags.plugin_dirs),
            *plugin_selection(flags, formats).directories(),
        ]
        return {each.name for each in in_directories(directories)}
    return set()


def _failed(name: str, status: int, output: str, data_level: int = 1) -> DryRunResult:
    printed, has_report, report = output.rpartition(DRY_RUN_REPORT)
    if status == _TOO_OLD:
        return DryRunResult(
            objection=f"{name} would fail to restart, because the installed version cannot read "
            f"data of feature level {data_level}. Return to the newer version."
        )
    # The output may quote a secret, so only the log gets it.
    last_line = (printed or report).strip().rpartition("\n")[2]
    logger.warning("a trial start has failed: status=%d error=%s", status, last_line)
    cause = report.partition("\n")[0] if has_report else "its installation or settings"
    effect = "restart without" if cause.startswith(BROKEN_PLUGIN) else "fail to restart, because of"
    remedy = "Keep it running, and fix that. Its log has the reason."
    return DryRunResult(objection=f"{name} would {effect} {cause}. {remedy}")


def _undecided(name: str, reason: str) -> DryRunResult:
    return DryRunResult(
        objection=f"Cannot tell whether {name} would start again: {reason}. Ask again."
    )
