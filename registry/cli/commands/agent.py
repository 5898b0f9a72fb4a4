"""`agent`: runs an agent in the foreground."""

import logging
import sys

import registry.app.agent
from registry.cli.command import PROGRAM, CommandError, Invocation, command, usage_line
from registry.config.flags import agent_help
from registry.errors import ConfigError, RegistryError
from registry.runtime import start_state
from registry.runtime.journal import with_priority
from registry.values.text.goflags import FlagError, HelpWanted


@command("agent [options]", http="", raw=True, is_consuls=True)
def agent(call: Invocation) -> int:
    """Runs an agent in the foreground."""
    try:
        return registry.app.agent.run(call.arguments)
    except HelpWanted:
        print(agent_help())
        return 0
    except FlagError as error:
        raise _failure(usage_line(str(error), f"{PROGRAM} agent")) from error
    except ConfigError as error:
        raise _failure(error.text()) from error
    except RegistryError as error:
        raise _failure(str(error)) from error


def _failure(reason: str) -> CommandError:
    sys.stderr = start_state.stderr()  # a plugin may have replaced it
    return CommandError(with_priority(f"==> {reason}", logging.ERROR, sys.stderr))
