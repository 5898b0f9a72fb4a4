"""`agent`: runs an agent in the foreground."""

from __future__ import annotations

import registry.app.agent
from registry.cli.command import PROGRAM, CommandError, Invocation, command, usage_line
from registry.config.flags import agent_help
from registry.errors import ConfigError, RegistryError
from registry.values.goflags import FlagError, HelpWanted


@command("agent [options]", http="", raw=True)
def agent(call: Invocation) -> int:
    """Runs an agent in the foreground."""
    try:
        return registry.app.agent.run(call.arguments)
    except HelpWanted:
        print(agent_help())
        return 0
    except FlagError as error:
        raise CommandError(f"==> {usage_line(str(error), f'{PROGRAM} agent')}") from error
    except ConfigError as error:
        raise CommandError(f"==> {error.text()}") from error
    except RegistryError as error:
        raise CommandError(f"==> {error}") from error
