"""`agent`: runs an agent in the foreground."""

import logging
import os
import sys
from collections.abc import Sequence

import registry.app.agent
from registry.cli.command import PROGRAM, CommandError, Invocation, command, usage_line
from registry.cli.container_settings import IMAGE_CONFIG_DIR, container_flags
from registry.config.flags import agent_help, parse_agent_flags
from registry.errors import ConfigError, RegistryError
from registry.runtime import start_state
from registry.runtime.journal import with_priority
from registry.values.text.goflags import FlagError, HelpWanted


@command("agent [options]", http="", raw=True, is_consuls=True)
def agent(call: Invocation) -> int:
    """Runs an agent in the foreground."""
    try:
        return registry.app.agent.run(_with_container_flags(call.arguments))
    except HelpWanted:
        print(agent_help())
        return 0
    except FlagError as error:
        raise _failure(usage_line(str(error), f"{PROGRAM} agent")) from error
    except ConfigError as error:
        raise _failure(error.text()) from error
    except RegistryError as error:
        raise _failure(str(error)) from error


def _with_container_flags(arguments: Sequence[str]) -> Sequence[str]:
    if IMAGE_CONFIG_DIR not in os.environ:
        return arguments
    paths = parse_agent_flags(arguments).paths
    try:
        return [*container_flags(arguments, paths, os.environ), *arguments]
    except ValueError as error:
        raise _failure(str(error)) from error


def _failure(reason: str) -> CommandError:
    sys.stderr = start_state.stderr()  # a plugin may have replaced it
    return CommandError(with_priority(f"==> {reason}", logging.ERROR, sys.stderr))
