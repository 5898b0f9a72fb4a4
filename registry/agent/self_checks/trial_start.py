"""Finds out for `ok-to-stop` whether a server would start with what is installed now.

A running server keeps the code and the plugins that it has imported. So a new process performs the
first step of a start (`registry.app.agent.try_start`). That takes too long for `status`, whose
check `restart` judges with the running code.

The question travels as a call of the built-in plugin, because that is how 0.9.1 asks and answers.
"""

from __future__ import annotations

import asyncio
import json
import logging
import sys
from collections.abc import Sequence

import msgspec

from registry.agent.caller import Caller
from registry.agent.outbound.output import OutputTail
from registry.agent.outbound.processes import CannotStart, run_process
from registry.agent.plugin_calls import TRIAL_START, PluginCall, PluginMessage
from registry.agent.process.listening import PortUse
from registry.agent.process.startup import BROKEN_PLUGIN, TRIAL_REPORT
from registry.calls.base import decode
from registry.errors import NoPath, PermissionDenied, RegistryError, Rejected
from registry.runtime.process_names import named

logger = logging.getLogger("registry.agent")

#: Time limits for the new process, and for the answer of its server.
TRIAL_S = 15.0
TRIAL_ANSWER_S = 17.0

_OUTPUT_BYTES_MAX = 8192

#: The exit status of `_PROGRAM` if the installed version cannot read the data.
_TOO_OLD = 78

#: This may run in any version since 0.9.0, which has no `try_start` and only reads its settings.
_PROGRAM = f"""
import json, sys
from registry.app import agent
from registry.state.level import FEATURE_LEVEL
if FEATURE_LEVEL < int(sys.argv.pop()):
    sys.exit({_TOO_OLD})
if hasattr(agent, "try_start"):
    agent.try_start()
agent.read_startup(json.load(sys.stdin)[0], agent.builtins.load())
"""


class Trial(msgspec.Struct, frozen=True):
    """The result of a trial start. Neither field is set if the agent cannot be tried."""

    has_passed: bool = False
    #: Why the server must keep running, with the remedy.
    objection: str = ""


def trial_call(node: str) -> PluginCall:
    """Return the call that asks any server for a `Trial` of the server with this name or id."""
    request = node.encode(errors="replace")
    return PluginCall(PluginMessage(*TRIAL_START, "", request))


async def ask_for_trial(caller: Caller, node: str) -> Trial:
    """Return the trial of the server `node`. Raises `PermissionDenied`, `NoPath`."""
    try:
        return decode(await caller.ask(trial_call(node)), Trial)
    except (NoPath, PermissionDenied):
        raise
    except Rejected:  # a server of 0.9.0 does not know the call
        return Trial()
    except RegistryError as error:
        return _undecided(node, str(error))


async def run_trial(
    name: str, arguments: Sequence[str], held: Sequence[PortUse] = (), data_level: int = 1
) -> Trial:
    """Try the arguments of `registry agent` in a new process, for at most `TRIAL_S`.

    `held` has the ports of the running server, which its stop will free. `data_level` is the
    feature level of its data.
    """
    request = json.dumps([arguments, msgspec.to_builtins(held)]).encode()
    output = OutputTail(_OUTPUT_BYTES_MAX)
    # Only `python -m registry` imports from the working directory.
    options = () if sys.modules["__main__"].__spec__ else ("-P",)
    command = [sys.executable, "-Xutf8", *options, "-c", named("trial", _PROGRAM), str(data_level)]
    try:
        async with asyncio.timeout(TRIAL_S):
            status = await run_process(command, output, stdin=request)
    except TimeoutError:
        return _undecided(name, f"a trial start did not end within {TRIAL_S:g} s")
    except CannotStart as error:
        return _undecided(name, str(error))
    printed, has_report, report = output.text().rpartition(TRIAL_REPORT)
    if status == 0:
        return Trial(has_passed=bool(has_report))
    if status == _TOO_OLD:
        return Trial(
            objection=f"{name} would fail to restart, because the installed version cannot read "
            f"data of feature level {data_level}. Install the newer version again."
        )
    # The output may quote a secret, so only the log gets it.
    last_line = (printed or report).strip().rpartition("\n")[2]
    logger.warning("a trial start has failed: status=%d error=%s", status, last_line)
    cause = report.partition("\n")[0] if has_report else "its installation or settings"
    effect = "restart without" if cause.startswith(BROKEN_PLUGIN) else "fail to restart, because of"
    remedy = "Keep it running, and fix that. Its log has the reason."
    return Trial(objection=f"{name} would {effect} {cause}. {remedy}")


def _undecided(name: str, reason: str) -> Trial:
    return Trial(objection=f"Cannot tell whether {name} would start again: {reason}. Ask again.")
